{{- if .Values.autoscaling.enabled }}
{{- $replicas := include "kong.replicas" . | fromYaml }}
---
apiVersion: autoscaling/v2
kind: HorizontalPodAutoscaler
metadata:
  {{- include "kong.metadata" (list . "" dict) | nindent 2 }}
  {{- with .Values.autoscaling.annotations }}
  annotations:
    {{- toYaml . | nindent 4 }}
  {{- end }}
spec:
  scaleTargetRef:
    apiVersion: apps/v1
  {{- if $replicas.autoscaled }}
    kind: StatefulSet
    name: {{ .Release.Name }}
  minReplicas: {{ $replicas.statefulSet }}
  {{- else }}
    kind: Deployment
    name: {{ include "kong.fullname" . }}
  minReplicas: {{ kindIs "invalid" .Values.autoscaling.minReplicas | ternary 2 .Values.autoscaling.minReplicas }}
  {{- end }}
  maxReplicas: {{ .Values.autoscaling.maxReplicas }}
  {{- with .Values.autoscaling.behavior }}
  behavior:
    {{- toYaml . | nindent 4 }}
  {{- end }}
  {{- $metrics := .Values.autoscaling.metrics }}
  {{- with .Values.autoscaling.targetCPUUtilizationPercentage }}
  {{- $target := dict "type" "Utilization" "averageUtilization" (int .) }}
  {{- $metrics = list (dict "type" "Resource" "resource" (dict "name" "cpu" "target" $target)) }}
  {{- range $.Values.autoscaling.metrics }}
  {{- if ne (dig "resource" "name" "" .) "cpu" }}
  {{- $metrics = append $metrics . }}
  {{- end }}
  {{- end }}
  {{- end }}
  metrics:
    {{- toYaml $metrics | nindent 4 }}
{{- end }}
{{- with .Values.podDisruptionBudget | default (dict "enabled" nil) }}
{{- if or .enabled (include "kong.hasDefaultBudget" $) }}
---
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  {{- include "kong.metadata" (list $ "" dict) | nindent 2 }}
spec:
  {{- if or .minAvailable (eq (toString .minAvailable) "0") }}
  minAvailable: {{ .minAvailable }}
  {{- else }}
  maxUnavailable: {{ eq (toString .maxUnavailable) "0" | ternary 0 (.maxUnavailable | default 1) }}
  {{- end }}
  {{- /* A budget that nobody has asked for doesn't hold up maintenance for a pod that serves nothing. */}}
  {{- with .unhealthyPodEvictionPolicy | default (empty .enabled | ternary "AlwaysAllow" "") }}
  unhealthyPodEvictionPolicy: {{ . }}
  {{- end }}
  selector:
    matchLabels:
      {{- include "kong.memberSelector" $ | nindent 6 }}
{{- end }}
{{- end }}
{{- with .Values.serviceMonitor }}
{{- if .enabled }}
---
apiVersion: monitoring.coreos.com/v1
kind: ServiceMonitor
metadata:
  name: {{ include "kong.fullname" $ }}
  namespace: {{ .namespace | default (include "kong.namespace" $) }}
  labels:
    {{- include "kong.labels" $ | nindent 4 }}
    {{- with .labels }}
    {{- toYaml . | nindent 4 }}
    {{- end }}
spec:
  endpoints:
    - targetPort: status
      {{- range $field := list "interval" "honorLabels" "metricRelabelings" }}
      {{- with index $.Values.serviceMonitor $field }}
      {{ $field }}: {{ toJson . }}
      {{- end }}
      {{- end }}
      {{- /* The label "gateway" lets alerts tell several releases in one namespace apart. */}}
      {{- $gateway := dict "targetLabel" "gateway" "replacement" (include "kong.fullname" $) }}
      relabelings: {{ prepend (.relabelings | default list) $gateway | toJson }}
  jobLabel: metrics-job
  namespaceSelector:
    matchNames:
      - {{ include "kong.namespace" $ }}
  selector:
    matchLabels:
      {{- include "kong.selector" $ | nindent 6 }}
      enable-metrics: "true"
  {{- with .targetLabels }}
  targetLabels:
    {{- toYaml . | nindent 4 }}
  {{- end }}
{{- end }}
{{- end }}
