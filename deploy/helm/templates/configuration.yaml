{{- /* Secrets of the settings, and files that are mounted. */}}
{{- $fullname := include "kong.fullname" . }}
{{- $secrets := include "kong.secrets" . | fromYaml }}
{{- $given := .Values.env.cluster_secret }}
{{- if and (eq (include "kong.database" .) "embedded") (not (include "kong.reference" $given)) }}
{{- with or $given (include "kong.generatedSecret" (list . $fullname "cluster_secret")) }}
{{- $_ := set $secrets "cluster_secret" (include "kong.setting" .) }}
{{- end }}
{{- end }}
{{- if $secrets }}
---
apiVersion: v1
kind: Secret
metadata:
  name: {{ include "kong.envSecretName" . }}
  namespace: {{ include "kong.namespace" . }}
  labels:
    {{- include "kong.labels" . | nindent 4 }}
data:
  {{- range $name, $value := $secrets }}
  {{ $name }}: {{ $value | b64enc }}
  {{- end }}
{{- end }}
{{- if include "kong.generatesPassword" . }}
{{- with include "kong.generatedSecret" (list . (printf "%s-admin" $fullname) "KONG_PASSWORD") }}
---
apiVersion: v1
kind: Secret
metadata:
  {{- include "kong.metadata" (list $ "-admin" dict) | nindent 2 }}
  annotations:
    # The user outlasts the release on its volumes or in its database, and so must its token.
    helm.sh/resource-policy: keep
data:
  KONG_PASSWORD: {{ b64enc . }}
{{- end }}
{{- end }}
{{- with .Values.dblessConfig.config }}
---
apiVersion: v1
kind: ConfigMap
metadata:
  {{- include "kong.metadata" (list $ "-dbless" dict) | nindent 2 }}
data:
  kong.yml: |
    {{- . | nindent 4 }}
{{- end }}
{{- with .Values.admin.tls.client.caBundle }}
---
apiVersion: v1
kind: ConfigMap
metadata:
  {{- include "kong.metadata" (list $ "-admin-client-ca" dict) | nindent 2 }}
data:
  tls.crt: |
    {{- . | nindent 4 }}
{{- end }}
{{- if .Values.deployment.serviceAccount.create }}
---
apiVersion: v1
kind: ServiceAccount
metadata:
  name: {{ include "kong.serviceAccount" . }}
  namespace: {{ include "kong.namespace" . }}
  labels:
    {{- include "kong.labels" . | nindent 4 }}
  {{- with .Values.deployment.serviceAccount.annotations }}
  annotations:
    {{- toYaml . | nindent 4 }}
  {{- end }}
{{- end }}
{{- range .Values.extraObjects }}
---
{{ tpl (toYaml .) $ }}
{{- end }}
