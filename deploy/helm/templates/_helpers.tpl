{{/* Names, labels, and values that depend on others. */}}

{{- define "kong.name" -}}
{{- default .Chart.Name .Values.nameOverride | trunc 63 | trimSuffix "-" -}}
{{- end -}}

{{- define "kong.fullname" -}}
{{- $name := printf "%s-%s" .Release.Name (default .Chart.Name .Values.nameOverride) -}}
{{- default $name .Values.fullnameOverride | trunc 50 | trimSuffix "-" -}}
{{- end -}}

{{- define "kong.namespace" -}}
{{- default .Release.Namespace .Values.namespace -}}
{{- end -}}

{{- define "kong.selector" -}}
app.kubernetes.io/name: {{ include "kong.name" . }}
app.kubernetes.io/instance: {{ .Release.Name | quote }}
{{- end -}}

{{- define "kong.labels" -}}
{{ include "kong.selector" . }}
app.kubernetes.io/version: {{ .Chart.AppVersion | quote }}
app.kubernetes.io/managed-by: {{ .Release.Service }}
helm.sh/chart: {{ printf "%s-%s" .Chart.Name .Chart.Version | replace "+" "_" }}
{{- range $name, $value := .Values.extraLabels }}
{{ $name }}: {{ tpl (include "kong.text" $value) $ | quote }}
{{- end }}
{{- end -}}

{{/* Name, namespace and labels of an object: a list of the context, the end of its name, and more labels. */}}
{{- define "kong.metadata" -}}
{{- $ := first . -}}
name: {{ include "kong.fullname" $ }}{{ index . 1 }}
namespace: {{ include "kong.namespace" $ }}
labels:
  {{- include "kong.labels" $ | nindent 2 }}
  {{- with index . 2 }}
  {{- toYaml . | nindent 2 }}
  {{- end }}
{{- end -}}

{{- define "kong.image" -}}
{{- with .Values.image -}}
{{- $repository := list .registry .repository | compact | join "/" -}}
{{- .unifiedRepoTag | default (printf "%s:%s" $repository (.tag | default $.Chart.AppVersion | include "kong.text")) -}}
{{- with .digest }}@{{ . }}{{ end -}}
{{- end -}}
{{- end -}}

{{- define "kong.serviceAccount" -}}
{{- $account := .Values.deployment.serviceAccount -}}
{{- $account.name | default (ternary (include "kong.fullname" .) "default" $account.create) -}}
{{- end -}}

{{/* A value as text. `toString` would write large numbers with an exponent. */}}
{{- define "kong.text" -}}
{{- if kindIs "string" . -}}
{{- . -}}
{{- else if not (kindIs "invalid" .) -}}
{{- toJson . -}}
{{- end -}}
{{- end -}}

{{/* A setting as text. YAML reads `off` as false. */}}
{{- define "kong.setting" -}}
{{- if kindIs "bool" . -}}
{{- ternary "on" "off" . -}}
{{- else if kindIs "slice" . -}}
{{- range $index, $item := . -}}
{{- if $index }},{{ end }}{{ include "kong.setting" $item -}}
{{- end -}}
{{- else -}}
{{- include "kong.text" . -}}
{{- end -}}
{{- end -}}

{{/* Where the configuration is stored: embedded, postgres or off. */}}
{{- define "kong.database" -}}
{{- $database := .Values.env.database -}}
{{- if kindIs "invalid" $database -}}
{{- $declared := or .Values.dblessConfig.configMap .Values.dblessConfig.secret .Values.dblessConfig.config .Values.env.declarative_config .Values.env.declarative_config_string -}}
{{- ternary "postgres" (ternary "off" "embedded" (not (empty $declared))) (or .Values.postgresql.enabled (not (empty .Values.env.pg_host))) -}}
{{- else -}}
{{- include "kong.setting" $database -}}
{{- end -}}
{{- end -}}

{{/* Addresses and ports of a listener: a list of its values and the IP addresses. */}}
{{- define "kong.listen" -}}
{{- $service := first . -}}
{{- $addresses := $service.addresses | default (last .) -}}
{{- $listeners := list -}}
{{- range $kind := list "http" "tls" -}}
{{- $port := index $service $kind -}}
{{- if $port.enabled -}}
{{- $flags := $port.parameters | default (list) -}}
{{- if eq $kind "tls" -}}
{{- $flags = append $flags "ssl" -}}
{{- end -}}
{{- $flags = concat $flags ($service.commonParameters | default (list)) -}}
{{- range $address := $addresses -}}
{{- $listener := printf "%s:%d %s" $address (int $port.containerPort) ($flags | uniq | join " ") -}}
{{- $listeners = append $listeners (trim $listener) -}}
{{- end -}}
{{- end -}}
{{- end -}}
{{- join ", " $listeners | default "off" -}}
{{- end -}}

{{/* The ports for TCP, TLS and UDP routes, as a list in YAML. Each has the name of its service, and all flags. */}}
{{- define "kong.streams" -}}
{{- $all := list -}}
{{- range $name, $service := dict "proxy" .Values.proxy "udp-proxy" (.Values.udpProxy | default dict) -}}
{{- range $port := ternary $service.stream list (or (eq $name "proxy") (not (empty $service.enabled))) | default list -}}
{{- $flags := $port.parameters | default list -}}
{{- $udp := or (eq ($port.protocol | default (ternary "TCP" "UDP" (eq $name "proxy"))) "UDP") (has "udp" $flags) -}}
{{- $derived := dict
    "service" $name
    "addresses" $service.addresses
    "name" (printf "stream%s-%d" (ternary "udp" "" $udp) (int $port.containerPort))
    "protocol" (ternary "UDP" "TCP" $udp)
    "parameters" (ternary (append $flags "udp") $flags $udp | uniq)
-}}
{{- $all = append $all (merge $derived $port) -}}
{{- end -}}
{{- end -}}
{{- toYaml $all -}}
{{- end -}}

{{/* The values of the Admin API. If it isn't enabled explicitly, it is only available inside of the pod. */}}
{{- define "kong.admin" -}}
{{- $admin := deepCopy .Values.admin -}}
{{- $public := eq (toString $admin.enabled) "true" -}}
{{- if not (kindIs "bool" $admin.http.enabled) -}}
{{- $_ := set $admin.http "enabled" (not $public) -}}
{{- end -}}
{{- if not (or $public $admin.addresses) -}}
{{- $_ := set $admin "addresses" (list "127.0.0.1") -}}
{{- end -}}
{{- $_ := set $admin "enabled" (ne (toString $admin.enabled) "false") -}}
{{- toYaml $admin -}}
{{- end -}}

{{/* Fails if values contradict each other or need something that Troop doesn't have. */}}
{{- define "kong.check" -}}
{{- $values := .Values -}}
{{- $problems := list -}}
{{- $database := include "kong.database" . -}}
{{- if not (has $database (list "embedded" "postgres" "off")) -}}
{{- $problems = append $problems (printf "env.database must be embedded, postgres or off, not %s" $database) -}}
{{- end -}}
{{- with $values.dblessConfig -}}
{{- $sources := list .configMap .secret .config | compact -}}
{{- if gt (len $sources) 1 -}}
{{- $problems = append $problems "only one of dblessConfig.configMap, dblessConfig.secret and dblessConfig.config can be set" -}}
{{- end -}}
{{- if and $sources (ne $database "off") -}}
{{- $problems = append $problems "dblessConfig requires env.database=off" -}}
{{- end -}}
{{- end -}}
{{- if and $values.postgresql.enabled (ne $database "postgres") -}}
{{- $problems = append $problems "postgresql.enabled requires env.database=postgres" -}}
{{- end -}}
{{- $variables := keys ($values.customEnv | default dict) | join " " | upper -}}
{{- $host := or $values.env.pg_host $values.envFrom (regexMatch "\\b(KONG|TROOP)_PG_HOST\\b" $variables) -}}
{{- if and (eq $database "postgres") (not $values.postgresql.enabled) (not $host) -}}
{{- $problems = append $problems "env.database=postgres requires env.pg_host or postgresql.enabled" -}}
{{- end -}}
{{- with $values.admin -}}
{{- $listens := or .addresses $values.env.admin_listen (regexMatch "\\b(KONG|TROOP)_ADMIN_LISTEN\\b" $variables) -}}
{{- if and (kindIs "invalid" .enabled) (not $listens) (or (.ingress).enabled (has .type (list "LoadBalancer" "NodePort"))) -}}
{{- $problems = append $problems "admin.ingress.enabled and admin.type=LoadBalancer or NodePort require admin.enabled=true" -}}
{{- end -}}
{{- end -}}
{{- if and (ne $database "off") (not (kindIs "invalid" $values.persistence.replicaCount)) (lt (int $values.persistence.replicaCount) 1) -}}
{{- $problems = append $problems "persistence.replicaCount must be at least 1" -}}
{{- end -}}
{{- if and ($values.podDisruptionBudget).enabled (eq $database "off") (not $values.autoscaling.enabled) (le (int $values.replicaCount) 1) -}}
{{- $problems = append $problems "podDisruptionBudget.enabled requires replicaCount of at least 2: it would prevent maintenance" -}}
{{- end -}}
{{- if and $values.autoscaling.enabled $values.deployment.daemonset -}}
{{- $problems = append $problems "autoscaling.enabled and deployment.daemonset exclude each other" -}}
{{- end -}}
{{- $status := toString $values.status.http.containerPort -}}
{{- if and (kindIs "string" $values.env.status_listen) (not (include "kong.reference" $values.env.status_listen)) $values.status.http.enabled (not (regexMatch (printf ":%s\\b" $status) $values.env.status_listen)) -}}
{{- $problems = append $problems (printf "env.status_listen must include port %s, which the probes use; or set status.http.containerPort" $status) -}}
{{- end -}}
{{- $missing := dict
    "certificates.enabled" "name the Secret that cert-manager creates in env.ingress_default_certificate; without the controller, mount it with secretVolumes, set env.ssl_cert and env.ssl_cert_key, and restart the pods after each renewal"
    "cluster.enabled" "this chart has followers.enabled instead of Kong's hybrid mode; to keep that mode, use Kong's chart with Troop's image"
    "clustertelemetry.enabled" "Troop's followers send their traffic figures without it"
    "podSecurityPolicy.enabled" "Kubernetes no longer has them"
    "enterprise.portal.enabled" "Troop has no developer portal"
    "enterprise.smtp.enabled" "Troop sends no emails"
-}}
{{- range $name, $reason := $missing -}}
{{- $value := $values -}}
{{- range $part := splitList "." $name -}}
{{- $value = ternary (get ($value | default dict) $part) false (kindIs "map" $value) -}}
{{- end -}}
{{- if $value -}}
{{- $problems = append $problems (printf "%s can't be used: %s" $name $reason) -}}
{{- end -}}
{{- end -}}
{{- if has $values.image.repository (list "kong" "kong/kong-gateway") -}}
{{- $problems = append $problems "image.repository is Kong's image: set Troop's" -}}
{{- end -}}
{{- if and $values.image.digest (contains "@" (list $values.image.unifiedRepoTag $values.image.tag | toJson)) -}}
{{- $problems = append $problems "image.digest is set, and so is a digest in image.tag or image.unifiedRepoTag: remove one" -}}
{{- end -}}
{{- if hasKey $values "replicas" -}}
{{- $problems = append $problems "replicas is unknown: did you mean replicaCount?" -}}
{{- end -}}
{{- if and ($values.udpProxy).enabled (not $values.udpProxy.stream) -}}
{{- $problems = append $problems "udpProxy.enabled requires a port in udpProxy.stream" -}}
{{- end -}}
{{- if include "kong.hasController" $ -}}
{{- $problems = concat $problems (include "kong.controller.problems" . | fromYamlArray) -}}
{{- end -}}
{{- if include "kong.hasFollowers" $ -}}
{{- $problems = concat $problems (include "kong.followers.problems" . | fromYamlArray) -}}
{{- end -}}
{{- if $problems -}}
{{- fail (printf "\n- %s" (join "\n- " $problems)) -}}
{{- end -}}
{{- end -}}
