{{/*
A security context: a list of the chart's context, the security context, and the ID of the image's user. OpenShift assigns IDs from a
range per namespace, and rejects pods that ask for others. So the image's ID is left out there, while any other is the user's choice.
*/}}
{{- define "kong.securityContext" -}}
{{- $ := first . -}}
{{- $security := index . 1 | default dict -}}
{{- $imageId := last . -}}
{{- $assigned := $.Values.platformAssignsIds -}}
{{- if kindIs "invalid" $assigned -}}
{{- $assigned = $.Capabilities.APIVersions.Has "security.openshift.io/v1" -}}
{{- end -}}

{{- range $field := list "runAsUser" "runAsGroup" "fsGroup" -}}
{{- if and $assigned (eq (int (get $security $field)) $imageId) -}}
{{- $security = omit $security $field -}}
{{- end -}}
{{- end -}}
securityContext:
  {{- toYaml $security | nindent 2 }}
{{- end -}}

{{/* The security context of containers with Troop's image. */}}
{{- define "kong.containerSecurity" -}}
{{- if .Values.containerSecurityContext.enabled -}}
{{- include "kong.securityContext" (list . (omit .Values.containerSecurityContext "enabled") 10001) -}}
{{- end -}}
{{- end -}}
