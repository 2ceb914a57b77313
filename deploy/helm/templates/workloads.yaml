{{- include "kong.check" . }}
{{- $database := include "kong.database" . }}
{{- $daemons := .Values.deployment.daemonset }}
{{- $replicas := include "kong.replicas" . | fromYaml }}
{{- $annotations := dict }}
{{- range $name, $value := .Values.deploymentAnnotations }}
{{- $_ := set $annotations $name (tpl (include "kong.text" $value) $) }}
{{- end }}
{{- if and (not (include "kong.isOffline" .)) (include "kong.allowsDefaultBudget" .) }}
{{- $_ := set $annotations "troop/default-budget" "allowed" }}
{{- end }}
{{- if not $replicas.autoscaled }}
apiVersion: apps/v1
kind: {{ ternary "DaemonSet" "Deployment" $daemons }}
metadata:
  {{- include "kong.metadata" (list . "" (dict "app.kubernetes.io/component" "app")) | nindent 2 }}
  {{- with $annotations }}
  annotations:
    {{- toYaml . | nindent 4 }}
  {{- end }}
spec:
  {{- if hasKey $replicas "deployment" }}
  replicas: {{ $replicas.deployment }}
  {{- end }}
  {{- with .Values.deployment.revisionHistoryLimit }}
  revisionHistoryLimit: {{ . }}
  {{- end }}
  {{- with .Values.deployment.minReadySeconds }}
  minReadySeconds: {{ . }}
  {{- end }}
  {{- with .Values.updateStrategy }}
  {{ ternary "updateStrategy" "strategy" $daemons }}:
    {{- toYaml . | nindent 4 }}
  {{- end }}
  selector:
    matchLabels:
      {{- include "kong.selector" . | nindent 6 }}
      app.kubernetes.io/component: app
  template:
    {{- include "kong.pod" (list . false) | nindent 4 }}
{{- end }}
{{- if ne $database "off" }}
{{- $count := toString $replicas.statefulSet }}
{{- if $replicas.autoscaled }}
{{- $count = include "kong.autoscaledReplicas" . }}
{{- end }}
{{- if not $count }}
{{- $_ := set $annotations "troop/replicas" "autoscaler" }}
{{- end }}
---
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: {{ .Release.Name }}
  namespace: {{ include "kong.namespace" . }}
  labels:
    {{- include "kong.labels" . | nindent 4 }}
    app.kubernetes.io/component: store
  {{- with and $replicas.equal $annotations }}
  annotations:
    {{- toYaml . | nindent 4 }}
  {{- end }}
spec:
  {{- with $count }}
  replicas: {{ . }}
  {{- end }}
  {{- with and $replicas.equal .Values.deployment.minReadySeconds }}
  minReadySeconds: {{ . }}
  {{- end }}
  serviceName: {{ include "kong.fullname" . }}-nodes
  # Nodes can start in any order.
  podManagementPolicy: Parallel
  selector:
    matchLabels:
      {{- include "kong.selector" . | nindent 6 }}
      app.kubernetes.io/component: store
  template:
    {{- include "kong.pod" (list . true) | nindent 4 }}
  {{- if eq $database "embedded" }}
  volumeClaimTemplates:
    - metadata:
        name: data
      spec:
        accessModes: [ReadWriteOnce]
        {{- with .Values.persistence.storageClass }}
        storageClassName: {{ . }}
        {{- end }}
        resources:
          requests:
            storage: {{ include "kong.volumeSize" (list . .Release.Name "persistence.size" .Values.persistence.size) }}
  {{- end }}
---
# For connections between nodes.
apiVersion: v1
kind: Service
metadata:
  {{- include "kong.metadata" (list . "-nodes" (dict "app.kubernetes.io/component" "nodes")) | nindent 2 }}
spec:
  clusterIP: None
  # Nodes must find each other before they are ready.
  publishNotReadyAddresses: true
  selector:
    {{- include "kong.memberSelector" . | nindent 4 }}
  ports:
    - {name: nodes, port: 8005}
{{- end }}
