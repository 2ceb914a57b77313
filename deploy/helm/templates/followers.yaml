{{- /* The followers. They have the labels that the services for clients select, so these and the ServiceMonitor include them. */}}
{{- if include "kong.hasFollowers" . }}
{{- $followers := include "kong.followers" . | fromYaml }}
{{- $name := printf "%s-followers" (include "kong.fullname" .) }}
{{- $labels := dict "app.kubernetes.io/component" "follower" }}
{{- $metadata := include "kong.metadata" (list . "-followers" $labels) }}
{{- $context := dict "Values" .Values "Release" .Release "Chart" .Chart "Capabilities" .Capabilities "Files" .Files "Template" .Template }}
{{- $_ := include "kong.followers.adaptContext" $context }}
apiVersion: apps/v1
kind: Deployment
metadata:
  {{- $metadata | nindent 2 }}
spec:
  # There is no field `replicas`, so that no upgrade overrules the autoscaler.
  strategy:
    rollingUpdate:
      # While no member can be reached, new followers don't become ready, and the old ones must go on.
      maxUnavailable: 0
      maxSurge: 25%
  {{- with .Values.deployment.revisionHistoryLimit }}
  revisionHistoryLimit: {{ . }}
  {{- end }}
  {{- with .Values.deployment.minReadySeconds }}
  minReadySeconds: {{ . }}
  {{- end }}
  selector:
    matchLabels:
      {{- include "kong.followerSelector" . | nindent 6 }}
  template:
    {{- include "kong.pod" (list $context false) | nindent 4 }}
---
# Followers connect to this service, which only leads to members that are ready.
apiVersion: v1
kind: Service
metadata:
  {{- include "kong.metadata" (list . "-members" (dict "app.kubernetes.io/component" "members")) | nindent 2 }}
spec:
  selector:
    {{- include "kong.memberSelector" . | nindent 4 }}
  ports:
    - {name: nodes, port: 8005}
---
apiVersion: autoscaling/v2
kind: HorizontalPodAutoscaler
metadata:
  {{- $metadata | nindent 2 }}
spec:
  scaleTargetRef:
    apiVersion: apps/v1
    kind: Deployment
    name: {{ $name }}
  minReplicas: {{ $followers.minReplicas }}
  maxReplicas: {{ $followers.maxReplicas }}
  {{- with $followers.behavior }}
  behavior:
    {{- toYaml . | nindent 4 }}
  {{- end }}
  {{- $target := dict "type" "Utilization" "averageUtilization" (int $followers.targetCPUUtilizationPercentage) }}
  {{- $cpu := dict "type" "Resource" "resource" (dict "name" "cpu" "target" $target) }}
  metrics:
    {{- $followers.metrics | default (list $cpu) | toYaml | nindent 4 }}
{{- $budget := $followers.podDisruptionBudget | default dict }}
{{- if ne (toString $budget.enabled) "false" }}
---
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  {{- $metadata | nindent 2 }}
spec:
  maxUnavailable: {{ kindIs "invalid" $budget.maxUnavailable | ternary "25%" $budget.maxUnavailable }}
  # A follower that isn't ready serves nothing and has no data of its own.
  unhealthyPodEvictionPolicy: AlwaysAllow
  selector:
    matchLabels:
      {{- include "kong.followerSelector" . | nindent 6 }}
{{- end }}
{{- $policy := $followers.networkPolicy | default dict }}
{{- if $policy.enabled }}
---
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata:
  {{- $metadata | nindent 2 }}
spec:
  podSelector:
    matchLabels:
      {{- include "kong.followerSelector" . | nindent 6 }}
  policyTypes: [Ingress{{ if $policy.egress }}, Egress{{ end }}]
  ingress:
    # Clients, and Prometheus. Members never connect to a follower.
    - ports:
        {{- range include "kong.ports" (list $context false) | fromYamlArray }}
        - {port: {{ .containerPort }}, protocol: {{ .protocol | default "TCP" }}}
        {{- end }}
        {{- if include "kong.hasController" . }}
        {{- $range := include "kong.controller.podPorts" . | splitList "-" }}
        {{- range list "TCP" "UDP" }}
        - {port: {{ first $range | trim }}, endPort: {{ last $range | trim }}, protocol: {{ . }}}
        {{- end }}
        {{- end }}
  {{- with $policy.egress }}
  egress:
    - to:
        - podSelector:
            matchLabels:
              {{- include "kong.memberSelector" $ | nindent 14 }}
      ports:
        - {port: 8005, protocol: TCP}
    - ports:
        - {port: 53, protocol: UDP}
        - {port: 53, protocol: TCP}
    {{- toYaml . | nindent 4 }}
  {{- end }}
{{- end }}
{{- if include "kong.followers.generatesSecret" . }}
{{- $setting := include "kong.followers.secretSetting" . }}
{{- with include "kong.generatedSecret" (list . $name $setting) }}
---
apiVersion: v1
kind: Secret
metadata:
  {{- $metadata | nindent 2 }}
data:
  {{ $setting }}: {{ b64enc . }}
{{- end }}
{{- end }}
{{- with include "kong.secrets" $context | fromYaml }}
---
apiVersion: v1
kind: Secret
metadata:
  {{- include "kong.metadata" (list $ "-followers-env" $labels) | nindent 2 }}
data:
  {{- range $setting, $value := . }}
  {{ $setting }}: {{ $value | b64enc }}
  {{- end }}
{{- end }}
{{- end }}
