{{- /*
Generated secrets and the number of autoscaled pods depend on what is in Kubernetes. If Helm can't look that up, a Job takes care of
them. Argo CD runs it as a hook before each sync. `kubectl apply` starts it with everything else, and pods wait for their Secret.
*/}}

{{/* The annotations of a hook with this weight. */}}
{{- define "kong.prepare.hook" -}}
annotations:
  helm.sh/hook: pre-install,pre-upgrade
  helm.sh/hook-weight: {{ quote . }}
  helm.sh/hook-delete-policy: before-hook-creation,hook-succeeded
{{- end -}}

{{/* The Job's pod: a list of the context, and the calls of functions in files/prepare.sh. */}}
{{- define "kong.prepare.pod" -}}
{{- $ := first . -}}
{{- $values := $.Values -}}
metadata:
  labels:
    # It has another name than the gateway's pods, so that no service selects it.
    app.kubernetes.io/name: troop-prepare
    app.kubernetes.io/instance: {{ $.Release.Name | quote }}
    {{- range $name, $value := omit ($values.extraLabels | default dict) "app" }}
    {{ $name }}: {{ tpl (include "kong.text" $value) $ | quote }}
    {{- end }}
  annotations:
    # The sidecar of a service mesh would keep the Job from finishing.
    sidecar.istio.io/inject: "false"
    linkerd.io/inject: disabled
spec:
  restartPolicy: OnFailure
  serviceAccountName: {{ include "kong.fullname" $ }}-prepare
  enableServiceLinks: false
  {{- include "kong.podBasics" $ | trim | nindent 2 }}
  containers:
    - name: prepare
      image: {{ include "kong.image" $ }}
      imagePullPolicy: {{ $values.image.pullPolicy }}
      command:
        - bash
        - -c
        - |
          {{- $.Files.Get "files/prepare.sh" | nindent 10 }}
          {{- last . | join "\n" | nindent 10 }}
      resources:
        {{- toYaml ($values.initContainerResources | default $values.resources) | nindent 8 }}
      {{- include "kong.containerSecurity" $ | nindent 6 }}
{{- end -}}

{{- $fullname := include "kong.fullname" . }}
{{- $calls := list }}
{{- $rules := list }}
{{- range $name, $key := include "kong.secretsOfJob" . | fromYaml }}
{{- $calls = append $calls (printf "generate_secret %s %s" $name $key) }}
{{- /* A name can restrict `create` here, because the Job creates the Secret with a server-side apply. */}}
{{- $rules = append $rules (dict "group" "" "resource" "secrets" "name" $name "verbs" "create, patch") }}
{{- end }}
{{- if and (include "kong.replicas" . | fromYaml).autoscaled (include "kong.isOffline" .) }}
{{- $calls = append $calls (printf "hand_over_to_autoscaler %s %s %d" .Release.Name $fullname (int .Values.autoscaling.maxReplicas)) }}
{{- $rules = append $rules (dict "group" "apps" "resource" "statefulsets" "name" .Release.Name "verbs" "get, patch") }}
{{- $rules = append $rules (dict "group" "apps" "resource" "deployments" "name" $fullname "verbs" "get") }}
{{- end }}

{{- if $calls }}
{{- $labels := dict "app.kubernetes.io/component" "prepare" }}
{{- $metadata := include "kong.metadata" (list . "-prepare" $labels) }}
{{- $pod := include "kong.prepare.pod" (list . $calls) }}
apiVersion: v1
kind: ServiceAccount
metadata:
  {{- $metadata | nindent 2 }}
  {{- include "kong.prepare.hook" -1 | nindent 2 }}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: Role
metadata:
  {{- $metadata | nindent 2 }}
  {{- include "kong.prepare.hook" -1 | nindent 2 }}
rules:
  {{- range $rules }}
  - apiGroups: [{{ quote .group }}]
    resources: [{{ .resource }}]
    resourceNames: [{{ quote .name }}]
    verbs: [{{ .verbs }}]
  {{- end }}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: RoleBinding
metadata:
  {{- $metadata | nindent 2 }}
  {{- include "kong.prepare.hook" -1 | nindent 2 }}
roleRef:
  apiGroup: rbac.authorization.k8s.io
  kind: Role
  name: {{ $fullname }}-prepare
subjects:
  - kind: ServiceAccount
    name: {{ $fullname }}-prepare
    namespace: {{ include "kong.namespace" . }}
---
apiVersion: batch/v1
kind: Job
metadata:
  {{- /* The pod of a Job can't be changed, so another pod needs another name. It may be 13 characters longer than the full name. */}}
  {{- include "kong.metadata" (list . (printf "-prep-%s" (sha256sum $pod | trunc 7)) $labels) | nindent 2 }}
  {{- include "kong.prepare.hook" 0 | nindent 2 }}
spec:
  activeDeadlineSeconds: 900
  ttlSecondsAfterFinished: 300
  template:
    {{- $pod | nindent 4 }}
{{- end }}
