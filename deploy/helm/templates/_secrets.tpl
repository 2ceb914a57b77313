{{/*
Not empty if Helm renders the chart without access to Kubernetes, as `helm template` and Argo CD do. With access, even a list without
items has fields. Helm stores its releases as Secrets in this namespace, so it may list them.
*/}}
{{- define "kong.isOffline" -}}
{{- if not (lookup "v1" "Secret" .Release.Namespace "") }}true{{ end -}}
{{- end -}}

{{/*
The value of a secret that the user hasn't given: a list of the context, the Secret's name and the key. It is empty if Helm can't
see whether there is one already. The Secret must then not be rendered, and the Job in prepare.yaml creates it.
*/}}
{{- define "kong.generatedSecret" -}}
{{- $ := first . -}}
{{- $present := lookup "v1" "Secret" (include "kong.namespace" $) (index . 1) -}}
{{- if or $present (not (include "kong.isOffline" $)) -}}
{{- dig "data" (last .) "" $present | b64dec | default (randAlphaNum 64) -}}
{{- end -}}
{{- end -}}

{{/* The Secrets that the Job in prepare.yaml creates, as YAML: the name of each, with its key. */}}
{{- define "kong.secretsOfJob" -}}
{{- $secrets := dict -}}
{{- if and (eq (include "kong.database" .) "embedded") (not .Values.env.cluster_secret) -}}
{{- $_ := set $secrets (include "kong.fullname" .) "cluster_secret" -}}
{{- end -}}
{{- if include "kong.followers.generatesSecret" . -}}
{{- $_ := set $secrets (printf "%s-followers" (include "kong.fullname" .)) (include "kong.followers.secretSetting" .) -}}
{{- end -}}
{{- $auth := .Values.postgresql.auth -}}
{{- if and .Values.postgresql.enabled (not (or $auth.existingSecret $auth.password .Values.env.pg_password)) -}}
{{- $_ := set $secrets (include "kong.postgresql.name" .) "password" -}}
{{- end -}}

{{- range $name, $key := $secrets }}
{{- if not (include "kong.generatedSecret" (list $ $name $key)) }}
{{ quote $name }}: {{ $key }}
{{- end }}
{{- end }}
{{- end -}}

{{/* The name of the Secret for the secrets in `env`. They can't share one with the Job, as applying it could delete the Job's key. */}}
{{- define "kong.envSecretName" -}}
{{- $name := include "kong.fullname" . -}}
{{- if .IsFollower -}}
{{- $name }}-followers-env
{{- else -}}
{{- $name }}{{ if hasKey (include "kong.secretsOfJob" . | fromYaml) $name }}-env{{ end -}}
{{- end -}}
{{- end -}}
