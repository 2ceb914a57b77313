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

{{/*
Not empty if the chart generates the token of the first user, in the Secret FULLNAME-admin. It does if other pods can reach the Admin API
without a client certificate, and no setting says who may use it.
*/}}
{{- define "kong.generatesPassword" -}}
{{- $admin := include "kong.admin" . | fromYaml -}}
{{- $settings := dict "admin_listen" (include "kong.listen" (list $admin (list "0.0.0.0"))) -}}
{{- if or $admin.tls.client.caBundle $admin.tls.client.secretName -}}
{{- $_ := set $settings "nginx_admin_ssl_verify_client" "on" -}}
{{- end -}}
{{- range $section, $prefix := dict "env" "^" "customEnv" "^(kong|troop)_" -}}
{{- range $name, $value := index $.Values $section -}}
{{- if and (regexMatch $prefix (lower $name)) (not (kindIs "invalid" $value)) -}}
{{- $_ := set $settings (regexReplaceAll $prefix (lower $name) "") (toString $value) -}}
{{- end -}}
{{- end -}}
{{- end -}}

{{- $isDecided := or $settings.password $settings.password_file $settings.admin_gui_auth_conf (has $settings.enforce_rbac (list "off" "false")) -}}
{{- $verifies := has $settings.nginx_admin_ssl_verify_client (list "on" "true") -}}
{{- $isOpen := false -}}
{{- range $listener := splitList "," $settings.admin_listen -}}
{{- $isLocal := regexMatch "^\\s*(127\\.|\\[::1\\]|off\\s*$|false$|$)" $listener -}}
{{- $isOpen = or $isOpen (not (or $isLocal (and $verifies (contains " ssl" $listener)))) -}}
{{- end -}}
{{- if and $isOpen (not $isDecided) (not .IsFollower) (ne (toString $settings.role) "data_plane") }}true{{ end -}}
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
{{- if include "kong.generatesPassword" . -}}
{{- $_ := set $secrets (printf "%s-admin" (include "kong.fullname" .)) "KONG_PASSWORD" -}}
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
