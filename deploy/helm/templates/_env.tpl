{{/* The environment of a container: a list of the context, and whether the pod has a volume. */}}
{{- define "kong.env" -}}
{{- $ := first . -}}
{{- $values := $.Values -}}
{{- $fullname := include "kong.fullname" $ -}}
{{- $public := list "0.0.0.0" "[::]" -}}
{{- $database := include "kong.database" $ -}}
{{- /* Without reuseport, the worker that wakes first takes a whole burst of connections. */ -}}
{{- $proxy := set (deepCopy $values.proxy) "commonParameters" (list "reuseport") -}}
{{- $env := dict
    "KONG_DATABASE" $database
    "KONG_NODE_NAME" "$(POD_NAME)"
    "KONG_PROXY_LISTEN" (include "kong.listen" (list $proxy $public))
    "KONG_ADMIN_LISTEN" (include "kong.listen" (list (include "kong.admin" $ | fromYaml) $public))
    "KONG_STATUS_LISTEN" (include "kong.listen" (list $values.status $public))
-}}
{{- $streams := list -}}
{{- range $port := include "kong.streams" $ | fromYamlArray -}}
{{- range $address := $port.addresses | default $public -}}
{{- $streams = append $streams (printf "%s:%d %s" $address (int $port.containerPort) (append $port.parameters "reuseport" | uniq | join " ") | trim) -}}
{{- end -}}
{{- end -}}
{{- if $streams -}}
{{- $_ := set $env "KONG_STREAM_LISTEN" (join ", " $streams) -}}
{{- end -}}
{{- $ports := list -}}
{{- range $port := list $values.proxy.http $values.proxy.tls -}}
{{- if and $port.enabled $port.servicePort -}}
{{- $ports = append $ports (printf "%d:%d" (int $port.servicePort) (int $port.containerPort)) -}}
{{- end -}}
{{- end -}}
{{- if and $values.proxy.enabled $ports -}}
{{- $_ := set $env "KONG_PORT_MAPS" (join ", " $ports) -}}
{{- end -}}
{{- if include "kong.followers.generatesSecret" $ -}}
{{- $setting := include "kong.followers.secretSetting" $ -}}
{{- $_ := set $env (printf "KONG_%s" (upper $setting)) (include "kong.secret" (list (printf "%s-followers" $fullname) $setting) | fromYaml) -}}
{{- end -}}
{{- if $.IsFollower -}}
{{- $_ := set $env "KONG_CLUSTER_FOLLOW" (printf "%s-members:8005" $fullname) -}}
{{- else if eq $database "embedded" -}}
{{- $_ := set $env "KONG_CLUSTER" "on" -}}
{{- $_ := set $env "KONG_CLUSTER_NAME" (printf "%s/%s" (include "kong.namespace" $) $.Release.Name) -}}
{{- $_ := set $env "KONG_CLUSTER_ADVERTISE" "$(POD_IP):8005" -}}
{{- $_ := set $env "KONG_CLUSTER_EPHEMERAL" (ternary "off" "on" (last .)) -}}
{{- $seeds := include "kong.seeds" $ -}}
{{- if and (not (last .)) (has (toString $values.env.cluster_seeds_complete) (list "off" "false")) -}}
{{- /* Through the service, pods without a volume would find each other and start an empty cluster. */}}
{{- $seeds = splitList ", " $seeds | rest | join ", " -}}
{{- end -}}
{{- $_ := set $env "KONG_CLUSTER_SEEDS" $seeds -}}
{{- if not (include "kong.reference" $values.env.cluster_secret) -}}
{{- $_ := set $env "KONG_CLUSTER_SECRET" (include "kong.secret" (list $fullname "cluster_secret") | fromYaml) -}}
{{- end -}}
{{- else if eq $database "postgres" -}}
{{- if $values.postgresql.enabled -}}
{{- $_ := set $env "KONG_PG_HOST" (include "kong.postgresql.name" $) -}}
{{- $_ := set $env "KONG_PG_USER" $values.postgresql.auth.username -}}
{{- $_ := set $env "KONG_PG_DATABASE" $values.postgresql.auth.database -}}
{{- $_ := set $env "KONG_PG_PASSWORD" (include "kong.postgresql.password" $ | fromYaml) -}}
{{- end -}}
{{- else if or $values.dblessConfig.configMap $values.dblessConfig.secret $values.dblessConfig.config -}}
{{- $_ := set $env "KONG_DECLARATIVE_CONFIG" "/kong_dbless/kong.yml" -}}
{{- end -}}
{{- $custom := include "kong.plugins" $ | fromYamlArray -}}
{{- if or $custom $values.plugins.preInstalled -}}
{{- $names := list "bundled" -}}
{{- range $custom -}}
{{- $names = append $names .plugin -}}
{{- end -}}
{{- $_ := set $env "KONG_PLUGINS" (concat $names (splitList "," ($values.plugins.preInstalled | default "")) | compact | uniq | join ",") -}}
{{- $_ := set $env "KONG_LUA_PACKAGE_PATH" "/opt/?.lua;/opt/?/init.lua;;" -}}
{{- end -}}
{{- with $values.admin.tls.client -}}
{{- if or .caBundle .secretName -}}
{{- $_ := set $env "KONG_NGINX_ADMIN_SSL_VERIFY_CLIENT" "on" -}}
{{- $_ := set $env "KONG_NGINX_ADMIN_SSL_CLIENT_CERTIFICATE" "/etc/admin-client-ca/tls.crt" -}}
{{- end -}}
{{- end -}}
{{- if dig "rbac" "enabled" false $values.enterprise -}}
{{- $_ := set $env "KONG_ENFORCE_RBAC" "on" -}}
{{- end -}}
{{- if include "kong.hasController" $ -}}
{{- $env = merge $env (include "kong.controller.listenerEnv" $ | fromYaml) -}}
{{- end -}}
{{- if include "kong.runsController" $ -}}
{{- $env = merge $env (include "kong.controller.env" $ | fromYaml) -}}
{{- end -}}
{{- /* The values of `env` have precedence. */}}
{{- range $name, $value := $values.env -}}
{{- $variable := printf "KONG_%s" (upper $name) -}}
{{- if include "kong.reference" $value -}}
{{- $_ := set $env $variable (include "kong.reference" $value | fromYaml) -}}
{{- else if hasKey (include "kong.secrets" $ | fromYaml) $name -}}
{{- $_ := set $env $variable (include "kong.secret" (list (include "kong.envSecretName" $) $name) | fromYaml) -}}
{{- else if not (or (kindIs "invalid" $value) (has $name (list "cluster_secret" "pg_password"))) -}}
{{- $_ := set $env $variable (include "kong.setting" $value) -}}
{{- end -}}
{{- end -}}
{{- range $name, $value := $values.customEnv -}}
{{- $text := include (kindIs "slice" $value | ternary "kong.setting" "kong.text") $value -}}
{{- $_ := set $env (upper $name) (include "kong.reference" $value | fromYaml | default $text) -}}
{{- end -}}
{{- if $.SharedSecret -}}
{{- $_ := set $env (include "kong.followers.secretVariable" $) "/follower-token/token" -}}
{{- end -}}
{{- /* Other seeds than the chart's may not lead to all nodes. */}}
{{- $seeds := toString ($env.TROOP_CLUSTER_SEEDS | default $env.KONG_CLUSTER_SEEDS) -}}
{{- if and (eq $seeds (include "kong.seeds" $)) (not (hasKey $env "KONG_CLUSTER_SEEDS_COMPLETE")) -}}
{{- $_ := set $env "KONG_CLUSTER_SEEDS_COMPLETE" "on" -}}
{{- end -}}
{{- $console := include "kong.listen" (list (omit $values.manager "addresses") (list "127.0.0.1")) -}}
{{- if $values.manager.enabled -}}
{{- $console = include "kong.listen" (list $values.manager $public) -}}
{{- end -}}
{{- $isImageDefault := eq $console "0.0.0.0:8002, [::]:8002, 0.0.0.0:8445 ssl, [::]:8445 ssl" -}}
{{- /* The console contains the Admin API, so it is off if that is off or always requires a client certificate. */}}
{{- if not (or $isImageDefault (hasKey $env "KONG_ADMIN_GUI_LISTEN")) -}}
{{- $verifies := ne (toString ($env.KONG_NGINX_ADMIN_SSL_VERIFY_CLIENT | default "off")) "off" -}}
{{- $_ := set $env "KONG_ADMIN_GUI_LISTEN" "off" -}}
{{- range $listener := splitList "," (ternary $env.KONG_ADMIN_LISTEN "off" (kindIs "string" $env.KONG_ADMIN_LISTEN)) -}}
{{- if and (contains ":" $listener) (not (and $verifies (contains " ssl" $listener))) -}}
{{- $_ := set $env "KONG_ADMIN_GUI_LISTEN" $console -}}
{{- end -}}
{{- end -}}
{{- end -}}
- name: POD_NAME
  valueFrom: {fieldRef: {fieldPath: metadata.name}}
- name: POD_IP
  valueFrom: {fieldRef: {fieldPath: status.podIP}}
{{- range $name, $value := $env }}
- name: {{ $name }}
  {{- include "kong.variable" $value | nindent 2 }}
{{- end }}
{{- end -}}

{{/* The `value` or `valueFrom` of a variable. */}}
{{- define "kong.variable" -}}
{{- include "kong.reference" . | default (printf "value: %s" (include "kong.text" . | quote)) -}}
{{- end -}}

{{/* A `valueFrom` object as YAML, also if it is written as a string. Empty for other values. */}}
{{- define "kong.reference" -}}
{{- if kindIs "map" . -}}
{{- toYaml . -}}
{{- else if kindIs "string" . -}}
{{- if hasKey (fromYaml .) "valueFrom" -}}
{{- fromYaml . | toYaml -}}
{{- else if regexMatch "^\\s*valueFrom:" . -}}
{{- fail "a value in env or customEnv starts with valueFrom, but isn't a valid YAML object" -}}
{{- end -}}
{{- end -}}
{{- end -}}

{{/* The value of a variable that is in a Secret: a list of its name and the key. */}}
{{- define "kong.secret" -}}
valueFrom:
  secretKeyRef:
    name: {{ first . }}
    key: {{ last . }}
{{- end -}}

{{/* Secrets in `env` that aren't references. Pods read them from a Secret. */}}
{{- define "kong.secrets" -}}
{{- $secrets := dict -}}
{{- $names := list
    "password" "pg_ro_password" "declarative_config_string" "encryption_keys" "audit_log_signing_key"
    "ssl_cert_key" "admin_ssl_cert_key" "admin_gui_ssl_cert_key" "status_ssl_cert_key" "client_ssl_cert_key"
    "cluster_cert_key" "vault_hcv_token" "vault_hcv_approle_role_id" "vault_hcv_approle_secret_id"
    "admin_gui_auth_conf" "admin_gui_session_conf" "cluster_follower_secret" "cluster_read_only_secret"
-}}
{{- if not .Values.postgresql.enabled -}}
{{- $names = append $names "pg_password" -}}
{{- end -}}
{{- range $name := $names -}}
{{- $value := index $.Values.env $name -}}
{{- if not (or (empty $value) (include "kong.reference" $value)) -}}
{{- $_ := set $secrets $name (include "kong.setting" $value) -}}
{{- end -}}
{{- end -}}
{{- toYaml $secrets -}}
{{- end -}}
