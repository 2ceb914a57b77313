{{/* Not empty if the release has followers. */}}
{{- define "kong.hasFollowers" -}}
{{- if (.Values.followers).enabled }}true{{ end -}}
{{- end -}}

{{/* The values of `followers`, as YAML. The defaults are repeated here, as `--reuse-values` keeps those of the old chart. */}}
{{- define "kong.followers" -}}
{{- $defaults := dict "minReplicas" 2 "maxReplicas" 20 "targetCPUUtilizationPercentage" 70 -}}
{{- merge (deepCopy (.Values.followers | default dict)) $defaults | toYaml -}}
{{- end -}}

{{/* The name of the setting with the secret that members and followers share. */}}
{{- define "kong.followers.secretSetting" -}}
{{- if .Values.followers.readOnly }}cluster_read_only_secret{{ else }}cluster_follower_secret{{ end -}}
{{- end -}}

{{- define "kong.followers.secretVariable" -}}
KONG_{{ include "kong.followers.secretSetting" . | upper }}
{{- end -}}

{{/* Not empty if the chart generates that secret. It is then in the Secret FULLNAME-followers, under the name of the setting. */}}
{{- define "kong.followers.generatesSecret" -}}
{{- if and (include "kong.hasFollowers" .) (not (get .Values.env (include "kong.followers.secretSetting" .))) }}true{{ end -}}
{{- end -}}

{{/* The label `app` of members. That of followers ends with `-follower`. */}}
{{- define "kong.memberApp" -}}
{{- tpl (include "kong.text" ((.Values.podLabels).app | default (.Values.extraLabels).app | default .Release.Name)) . -}}
{{- end -}}

{{/*
The labels that select all pods but the followers. Members have had the label `app` in every version of the chart, so none of them
drops out of a service when an upgrade adds followers.
*/}}
{{- define "kong.memberSelector" -}}
{{ include "kong.selector" . }}
{{- if include "kong.hasFollowers" . }}
app: {{ include "kong.memberApp" . | quote }}
{{- end }}
{{- end -}}

{{- define "kong.followerSelector" -}}
{{ include "kong.selector" . }}
app.kubernetes.io/component: follower
{{- end -}}

{{/*
Turns a copy of the chart's context into that of the followers, with which the templates of all pods render theirs. It has
`IsFollower`, and other values: those under `followers`, no Admin API, and none of the settings and secrets that only members need.
Unless followers have a credential of their own, `SharedSecret` is the `value` or `valueFrom` of the secret that members accept.
*/}}
{{- define "kong.followers.adaptContext" -}}
{{- $followers := .Values.followers -}}
{{- $values := deepCopy .Values -}}
{{- $app := printf "%s-follower" (include "kong.memberApp" . | trunc 54) -}}

{{- $ofMembers := "^(database|role|password|cluster|(cluster|pg|admin|nginx_admin|audit_log|change_history|ingress|declarative)_.*|audit_log)$" -}}
{{- $shared := list "cluster_max_isolation" "ingress_nginx_annotations" (include "kong.followers.secretSetting" .) -}}
{{- $omitted := list -}}
{{- range $section, $prefix := dict "env" "^" "customEnv" "^(kong|troop)_" -}}
{{- $variables := get $values $section | default dict -}}
{{- range $name := keys $variables -}}
{{- $setting := regexReplaceAll $prefix (lower $name) "" -}}
{{- if and (regexMatch $prefix (lower $name)) (regexMatch $ofMembers $setting) (not (has $setting $shared)) -}}
{{- $omitted = append $omitted (get $variables $name) -}}
{{- $_ := unset $variables $name -}}
{{- end -}}
{{- end -}}
{{- end -}}
{{- range $name, $value := $followers.env -}}
{{- $_ := set $values.env $name $value -}}
{{- end -}}
{{- $_ := set $values.env "database" "embedded" -}}

{{- /* The rules for placing members select them by their labels, and would mean something else for followers. */}}
{{- $_ := set $values "affinity" dict -}}
{{- $_ := set $values "topologySpreadConstraints" list -}}
{{- $replaceable := list
    "customEnv" "envFrom" "secretVolumes" "extraSecrets" "resources" "nodeSelector" "tolerations" "affinity" "topologySpreadConstraints"
    "priorityClassName" "podAnnotations" "podLabels" "lifecycle" "terminationGracePeriodSeconds"
-}}
{{- range $name := $replaceable -}}
{{- if not (kindIs "invalid" (index $followers $name)) -}}
{{- $_ := set $values $name (index $followers $name) -}}
{{- end -}}
{{- end -}}
{{- $_ := include "kong.followers.omitMemberSecrets" (list $values $omitted) -}}
{{- $_ := set $values "podLabels" (merge (dict "app" $app) ($values.podLabels | default dict)) -}}

{{- $_ := set $values.admin.http "enabled" false -}}
{{- $_ := set $values.admin.tls "enabled" false -}}
{{- $_ := set $values.admin.tls "client" dict -}}
{{- $_ := set $values.manager "enabled" false -}}
{{- $_ := set $values "postgresql" (dict "auth" dict) -}}
{{- if include "kong.hasController" . -}}
{{- /* The token of the release's account can read all Secrets. */}}
{{- $_ := set $values.deployment.serviceAccount "automountServiceAccountToken" false -}}
{{- end -}}

{{- $_ := set . "Values" $values -}}
{{- $_ := set . "IsFollower" true -}}

{{- if not (hasKey ($followers.env | default dict) (include "kong.followers.secretSetting" .)) -}}
{{- range include "kong.env" (list . false) | fromYamlArray -}}
{{- if eq .name (include "kong.followers.secretVariable" $) -}}
{{- $_ := set $ "SharedSecret" (omit . "name") -}}
{{- end -}}
{{- end -}}
{{- end -}}
{{- end -}}

{{/*
The init container that derives a follower's token. Only it gets the secret, with which the gateway could pose as a member. Helm can't
derive the token itself, as that has a public key in it.
*/}}
{{- define "kong.followers.tokenContainer" -}}
- name: token
  image: {{ include "kong.image" . }}
  imagePullPolicy: {{ .Values.image.pullPolicy }}
  command: [sh, -c, "troop cluster token{{ if .Values.followers.readOnly }} --read-only{{ end }} > /follower-token/token"]
  env:
    - {name: KONG_PREFIX, value: {{ quote .Values.env.prefix }}}
    - name: {{ include "kong.followers.secretVariable" . }}
      {{- toYaml .SharedSecret | nindent 6 }}
  resources:
    {{- toYaml (.Values.initContainerResources | default .Values.resources) | nindent 4 }}
  {{- include "kong.containerSecurity" . | nindent 2 }}
  volumeMounts:
    {{- include "kong.mounts" . | nindent 4 }}
{{- end -}}

{{/*
Takes the members' secrets out of what followers inherit: a list of the followers' values, and of the values of the settings that only
members have. Other Secrets stay, as plugins may need them.
*/}}
{{- define "kong.followers.omitMemberSecrets" -}}
{{- $values := first . -}}
{{- $followers := $values.followers -}}
{{- $ofMembers := toJson (last .) -}}
{{- $ofFollowers := toJson (list $values.env $values.customEnv) -}}

{{- /* A mounted Secret is the members' if only their settings name a file in it. */}}
{{- range $list := list "secretVolumes" "extraSecrets" -}}
{{- if kindIs "invalid" (index $followers $list) -}}
{{- $kept := list -}}
{{- range $secret := index $values $list -}}
{{- $path := printf "/etc/secrets/%v" $secret -}}
{{- if kindIs "map" $secret -}}
{{- $path = trimSuffix "/" $secret.mountPath -}}
{{- end -}}
{{- $pattern := printf "[\", ]%s[\",/]" (regexQuoteMeta $path) -}}
{{- if or (regexMatch $pattern $ofFollowers) (not (regexMatch $pattern $ofMembers)) -}}
{{- $kept = append $kept $secret -}}
{{- end -}}
{{- end -}}
{{- $_ := set $values $list $kept -}}
{{- end -}}
{{- end -}}

{{- /* The chart can't see the variables of envFrom, but Kubernetes lets an empty one in `env` replace each of them. */}}
{{- if and $values.envFrom (kindIs "invalid" $followers.envFrom) -}}
{{- $settings := list "password" "pg_password" "pg_ro_password" "cluster_secret" "audit_log_signing_key" "admin_gui_auth_conf" "admin_gui_session_conf" -}}
{{- if $followers.readOnly -}}
{{- $settings = append $settings "cluster_follower_secret" -}}
{{- end -}}
{{- $variables := deepCopy ($values.customEnv | default dict) -}}
{{- $given := keys $variables | join " " | upper -}}
{{- range $setting := $settings -}}
{{- if not (or (hasKey $values.env $setting) (regexMatch (printf "\\b(KONG|TROOP)_%s\\b" (upper $setting)) $given)) -}}
{{- range list "KONG" "TROOP" -}}
{{- $_ := set $variables (printf "%s_%s" . (upper $setting)) "" -}}
{{- end -}}
{{- end -}}
{{- end -}}
{{- $_ := set $values "customEnv" $variables -}}
{{- end -}}
{{- end -}}

{{/* The names of the Secrets that followers still inherit, between commas. */}}
{{- define "kong.followers.inheritedSecrets" -}}
{{- $context := dict "Values" .Values "Release" .Release "Chart" .Chart "Capabilities" .Capabilities "Template" .Template -}}
{{- $_ := include "kong.followers.adaptContext" $context -}}
{{- $names := list -}}
{{- range $list := list "envFrom" "secretVolumes" "extraSecrets" -}}
{{- if kindIs "invalid" (index $.Values.followers $list) -}}
{{- range index $context.Values $list -}}
{{- if kindIs "map" . -}}
{{- $names = append $names ((.secretRef).name | default .name) -}}
{{- else -}}
{{- $names = append $names . -}}
{{- end -}}
{{- end -}}
{{- end -}}
{{- end -}}
{{- compact $names | uniq | join ", " -}}
{{- end -}}

{{/* Why followers can't be enabled with these values, as a list in YAML. */}}
{{- define "kong.followers.problems" -}}
{{- $followers := include "kong.followers" . | fromYaml -}}
{{- $problems := list -}}

{{- if eq (include "kong.database" .) "off" -}}
{{- $problems = append $problems "followers.enabled requires a database: with a declarative file, use autoscaling.enabled instead" -}}
{{- end -}}
{{- if ne (toString (.Values.env.role | default "traditional")) "traditional" -}}
{{- $problems = append $problems "followers.enabled can't be used with env.role: in Kong's hybrid mode, data planes are a release of their own" -}}
{{- end -}}
{{- if hasKey ($followers.env | default dict) "database" -}}
{{- $problems = append $problems "followers.env.database can't be set: followers get their configuration from members" -}}
{{- end -}}

{{- if gt (int $followers.minReplicas) (int $followers.maxReplicas) -}}
{{- $problems = append $problems "followers.minReplicas can't be greater than followers.maxReplicas" -}}
{{- end -}}
{{- /* Kubernetes takes a limit as the request, if there is none. */}}
{{- $resources := kindIs "invalid" $followers.resources | ternary .Values.resources $followers.resources -}}
{{- $hasTarget := or $followers.metrics (($resources).requests).cpu (($resources).limits).cpu -}}
{{- if and (lt (int $followers.minReplicas) (int $followers.maxReplicas)) (not $hasTarget) -}}
{{- $problems = append $problems "followers.resources.requests.cpu is required, as the autoscaler compares the CPU usage with it; or set followers.metrics" -}}
{{- end -}}

{{- toYaml $problems -}}
{{- end -}}
