{{/* Custom plugins in Lua: each with its volume, which comes from a ConfigMap or a Secret, and its folder. */}}
{{- define "kong.plugins" -}}
{{- $all := list -}}
{{- range $kind := list "configMaps" "secrets" -}}
{{- range $plugin := index $.Values.plugins $kind -}}
{{- $folder := printf "/opt/kong/plugins/%s" .pluginName -}}
{{- $volume := printf "kong-plugin-%s" .pluginName -}}
{{- $all = append $all (dict "plugin" .pluginName "kind" $kind "from" .name "volume" $volume "path" $folder) -}}
{{- range .subdirectories -}}
{{- $path := printf "%s/%s" $folder (.path | default .name) -}}
{{- $all = append $all (dict "plugin" $plugin.pluginName "kind" $kind "from" .name "volume" .name "path" $path) -}}
{{- end -}}
{{- end -}}
{{- end -}}
{{- toYaml $all -}}
{{- end -}}

{{/* A volume from a ConfigMap or a Secret: a list of its name, the kind and the name of the object. */}}
{{- define "kong.volume" -}}
- name: {{ first . }}
  {{- if eq (index . 1) "secrets" }}
  secret:
    secretName: {{ last . }}
  {{- else }}
  configMap:
    name: {{ last . }}
  {{- end }}
{{- end -}}

{{/* The volumes of a pod: a list of the context, and whether it has a persistent one. */}}
{{- define "kong.volumes" -}}
{{- $ := first . -}}
{{- $values := $.Values -}}
{{- $fullname := include "kong.fullname" $ -}}
- name: tmp
  emptyDir:
    sizeLimit: {{ $values.deployment.tmpDir.sizeLimit }}
{{- if not (and (last .) (eq (include "kong.database" $) "embedded")) }}
- name: data
  emptyDir:
    sizeLimit: {{ $values.deployment.prefixDir.sizeLimit }}
{{- end }}
{{- if $.SharedSecret }}
- name: follower-token
  emptyDir: {medium: Memory, sizeLimit: 1Mi}
{{- end }}
{{- if include "kong.runsController" $ }}
# What automountServiceAccountToken would give to sidecars too.
- name: controller-account
  projected:
    sources:
      - serviceAccountToken: {path: token}
      - configMap: {name: kube-root-ca.crt, items: [{key: ca.crt, path: ca.crt}]}
      - downwardAPI: {items: [{path: namespace, fieldRef: {fieldPath: metadata.namespace}}]}
{{- end }}
{{- with $values.dblessConfig }}
{{- if .secret }}
{{ include "kong.volume" (list "dbless" "secrets" .secret) }}
{{- else if or .configMap .config }}
{{ include "kong.volume" (list "dbless" "configMaps" (.configMap | default (printf "%s-dbless" $fullname))) }}
{{- end }}
{{- end }}
{{- with $values.admin.tls.client }}
{{- if .caBundle }}
{{ include "kong.volume" (list "admin-client-ca" "configMaps" (printf "%s-admin-client-ca" $fullname)) }}
{{- else if .secretName }}
{{ include "kong.volume" (list "admin-client-ca" "secrets" .secretName) }}
{{- end }}
{{- end }}
{{- range include "kong.plugins" $ | fromYamlArray }}
{{ include "kong.volume" (list .volume .kind .from) }}
{{- end }}
{{- range $values.secretVolumes }}
{{ include "kong.volume" (list . "secrets" .) }}
{{- end }}
{{- range $values.extraConfigMaps }}
{{ include "kong.volume" (list .name "configMaps" .name) }}
{{- end }}
{{- range $values.extraSecrets }}
{{ include "kong.volume" (list .name "secrets" .name) }}
{{- end }}
{{- with $values.deployment.userDefinedVolumes }}
{{ toYaml . }}
{{- end }}
{{- end -}}

{{/* Where they are mounted. */}}
{{- define "kong.mounts" -}}
- {name: tmp, mountPath: /tmp}
- {name: data, mountPath: {{ .Values.env.prefix }}}
{{- if .SharedSecret }}
- {name: follower-token, mountPath: /follower-token}
{{- end }}
{{- with .Values.dblessConfig }}
{{- if or .configMap .secret .config }}
- {name: dbless, mountPath: /kong_dbless, readOnly: true}
{{- end }}
{{- end }}
{{- with .Values.admin.tls.client }}
{{- if or .caBundle .secretName }}
- {name: admin-client-ca, mountPath: /etc/admin-client-ca, readOnly: true}
{{- end }}
{{- end }}
{{- range include "kong.plugins" . | fromYamlArray }}
- {name: {{ .volume }}, mountPath: {{ .path }}, readOnly: true}
{{- end }}
{{- range .Values.secretVolumes }}
- {name: {{ . }}, mountPath: /etc/secrets/{{ . }}, readOnly: true}
{{- end }}
{{- range concat .Values.extraConfigMaps .Values.extraSecrets }}
- name: {{ .name }}
  mountPath: {{ .mountPath }}
  readOnly: true
  {{- with .subPath }}
  subPath: {{ . }}
  {{- end }}
{{- end }}
{{- with .Values.deployment.userDefinedVolumeMounts }}
{{ toYaml . }}
{{- end }}
{{- end -}}

{{/* A size such as 1.5Gi, in bytes. Kubernetes stores sizes in another spelling than they were given in. */}}
{{- define "kong.bytes" -}}
{{- $unit := regexFind "[a-zA-Z]*$" . -}}
{{- $factors := dict "" 1 "m" 1e-3 "k" 1e3 "M" 1e6 "G" 1e9 "T" 1e12 "Ki" 0x1p10 "Mi" 0x1p20 "Gi" 0x1p30 "Ti" 0x1p40 -}}
{{- mulf (trimSuffix $unit .) (get $factors $unit) | int64 -}}
{{- end -}}

{{/*
The size of a StatefulSet's volumes: a list of the context, the StatefulSet's name, the name of the value, and the size. It fails if the
size has changed, because Kubernetes would reject that halfway through the upgrade, without naming the field.
*/}}
{{- define "kong.volumeSize" -}}
{{- $name := index . 1 -}}
{{- $value := index . 2 -}}
{{- $size := last . -}}
{{- $present := lookup "apps/v1" "StatefulSet" (include "kong.namespace" (first .)) $name -}}
{{- range dig "spec" "volumeClaimTemplates" list $present -}}
{{- $before := .spec.resources.requests.storage -}}
{{- if ne (include "kong.bytes" $before) (include "kong.bytes" $size) -}}
{{- $problem := printf "%s can't change from %s to %s while the StatefulSet %s exists" $value $before $size $name -}}
{{- fail (printf "\n- %s: keep %s, or follow \"Enlarge the volumes\" in the chart's README.md" $problem $before) -}}
{{- end -}}
{{- end -}}
{{- $size -}}
{{- end -}}
