{{/* The template of all pods that handle requests: a list of the context, and whether they have a volume. */}}
{{- define "kong.pod" -}}
{{- $ := first . -}}
{{- $keeps := last . -}}
{{- $values := $.Values -}}
{{- $deployment := $values.deployment -}}
{{- $database := include "kong.database" $ -}}
metadata:
  labels:
    {{- include "kong.selector" $ | nindent 4 }}
    app.kubernetes.io/version: {{ $.Chart.AppVersion | quote }}
    app.kubernetes.io/component: {{ if $.IsFollower }}follower{{ else }}{{ ternary "store" "app" $keeps }}{{ end }}
    {{- range $name, $value := merge (dict) $values.podLabels $values.extraLabels (dict "app" $.Release.Name) }}
    {{ $name }}: {{ tpl (include "kong.text" $value) $ | quote }}
    {{- end }}
  annotations:
    kubectl.kubernetes.io/default-container: proxy
    {{- with $values.dblessConfig.config }}
    checksum/dbless.config: {{ sha256sum . }}
    {{- end }}
    {{- /* Generated secrets are left out, as they never change. The checksum is short, so that it can't confirm a guess. */}}
    {{- $secrets := include "kong.secrets" $ | fromYaml }}
    {{- with list $secrets $values.env.cluster_secret $values.env.pg_password $values.postgresql.auth.password | compact }}
    checksum/secrets: {{ toJson . | sha256sum | trunc 5 | quote }}
    {{- end }}
    {{- range $name, $value := $values.podAnnotations }}
    {{ $name }}: {{ tpl (include "kong.text" $value) $ | quote }}
    {{- end }}
spec:
  serviceAccountName: {{ include "kong.serviceAccount" $ }}
  automountServiceAccountToken: {{ $deployment.serviceAccount.automountServiceAccountToken }}
  # Kubernetes would set a variable for each port of a service, with names like those of settings.
  enableServiceLinks: false
  terminationGracePeriodSeconds: {{ $values.terminationGracePeriodSeconds }}
  {{- with $deployment.hostname }}
  hostname: {{ . }}
  {{- end }}
  {{- $dnsPolicy := $values.dnsPolicy }}
  {{- if and $deployment.hostNetwork (include "kong.mayUseHost" .) }}
  {{- $dnsPolicy = $dnsPolicy | default "ClusterFirstWithHostNet" }}
  hostNetwork: true
  {{- end }}
  {{- with $deployment.hostAliases }}
  hostAliases:
    {{- toYaml . | nindent 4 }}
  {{- end }}
  {{- with $values.priorityClassName }}
  priorityClassName: {{ . }}
  {{- end }}
  {{- with $dnsPolicy }}
  dnsPolicy: {{ . }}
  {{- end }}
  {{- with $values.dnsConfig }}
  dnsConfig:
    {{- toYaml . | nindent 4 }}
  {{- end }}
  {{- include "kong.podBasics" $ | trim | nindent 2 }}
  affinity:
    {{- if $values.affinity }}
    {{- toYaml $values.affinity | nindent 4 }}
    {{- else }}
    podAntiAffinity:
      preferredDuringSchedulingIgnoredDuringExecution:
        - weight: 1
          podAffinityTerm:
            topologyKey: kubernetes.io/hostname
            labelSelector:
              matchLabels:
                {{- include "kong.selector" $ | nindent 16 }}
        {{- if $keeps }}
        # Above all, the volumes should be on different machines.
        - weight: 100
          podAffinityTerm:
            topologyKey: kubernetes.io/hostname
            labelSelector:
              matchLabels:
                {{- include "kong.selector" $ | nindent 16 }}
                app.kubernetes.io/component: store
        {{- end }}
    {{- end }}
  {{- with $values.topologySpreadConstraints }}
  topologySpreadConstraints:
    {{- toYaml . | nindent 4 }}
  {{- end }}
  {{- if or $deployment.initContainers (eq $database "postgres") $.SharedSecret }}
  initContainers:
    {{- with $deployment.initContainers }}
    {{- toYaml . | nindent 4 }}
    {{- end }}
    {{- if $.SharedSecret }}
    {{- include "kong.followers.tokenContainer" $ | nindent 4 }}
    {{- end }}
    {{- if eq $database "postgres" }}
    - name: migrations
      command:
        - sh
        - -c
        - |
          for attempt in 1 2 3 4 5 6 7 8 9 10; do
            kong migrations bootstrap && exec kong migrations up
            sleep 2
          done
          # The gateway can start from a read-only server. Without one, Kubernetes runs this again.
          test -n "$KONG_PG_RO_HOST$TROOP_PG_RO_HOST"
      resources:
        {{- toYaml ($values.initContainerResources | default $values.resources) | nindent 8 }}
      {{- include "kong.container" . | nindent 6 }}
    {{- end }}
  {{- end }}
  containers:
    - name: proxy
      command: [troop, start]
      ports:
        {{- include "kong.ports" . | trim | nindent 8 }}
      {{- range $name := list "startupProbe" "livenessProbe" "readinessProbe" }}
      {{- if index $values $name }}
      {{ $name }}:
        {{- include "kong.probe" (list $ $name) | nindent 8 }}
      {{- end }}
      {{- end }}
      {{- range $name := list "lifecycle" "resources" }}
      {{- with index $values $name }}
      {{ $name }}:
        {{- toYaml . | nindent 8 }}
      {{- end }}
      {{- end }}
      {{- include "kong.container" . | nindent 6 }}
        {{- /* The list of mounts continues here, as only this container gets the controller's rights. */}}
        {{- if include "kong.runsController" $ }}
        - {name: controller-account, mountPath: /var/run/secrets/kubernetes.io/serviceaccount, readOnly: true}
        {{- end }}
    {{- with $deployment.sidecarContainers }}
    {{- toYaml . | nindent 4 }}
    {{- end }}
  volumes:
    {{- include "kong.volumes" . | nindent 4 }}
{{- end -}}

{{/* What every pod with Troop's image needs in order to be admitted and started. */}}
{{- define "kong.podBasics" -}}
{{- with .Values.image.pullSecrets }}
imagePullSecrets:
  {{- range . }}
  - name: {{ . }}
  {{- end }}
{{- end }}
{{- with .Values.nodeSelector }}
nodeSelector:
  {{- toYaml . | nindent 2 }}
{{- end }}
{{- with .Values.tolerations }}
tolerations:
  {{- toYaml . | nindent 2 }}
{{- end }}
{{ include "kong.securityContext" (list . .Values.securityContext 10001) }}
{{- end -}}

{{/*
A probe: a list of the context and its name. The kubelet usually can't reach the Admin API, so probes of its status go to the status API.
*/}}
{{- define "kong.probe" -}}
{{- $ := first . -}}
{{- $probe := deepCopy (index $.Values (last .)) -}}
{{- $status := $.Values.status.http -}}
{{- $admin := list "admin" "admin-tls" $.Values.admin.http.containerPort $.Values.admin.tls.containerPort | toStrings -}}
{{- $get := $probe.httpGet | default dict -}}
{{- if and $status.enabled (has (toString $get.port) $admin) (has $get.path (list "/status" "/status/ready")) -}}
{{- /* `/status` also succeeds while a pod waits for its cluster's configuration. */}}
{{- $waits := and (eq (last .) "readinessProbe") (eq (include "kong.database" $) "embedded") -}}
{{- $_ := set $probe "httpGet" (dict "path" (ternary "/status/ready" $get.path $waits) "port" $status.containerPort) -}}
{{- end -}}
{{- toYaml $probe -}}
{{- end -}}

{{/* What the gateway and commands of it have in common. */}}
{{- define "kong.container" -}}
{{- $ := first . -}}
{{- $values := $.Values -}}
image: {{ include "kong.image" $ }}
imagePullPolicy: {{ $values.image.pullPolicy }}
env:
  {{- include "kong.env" . | nindent 2 }}
{{- $sources := $values.envFrom | default list }}
{{- if include "kong.generatesPassword" $ }}
{{- /* It comes first, so that a password in the user's own sources replaces it. */}}
{{- $sources = prepend $sources (dict "secretRef" (dict "name" (printf "%s-admin" (include "kong.fullname" $)))) }}
{{- end }}
{{- with $sources }}
envFrom:
  {{- toYaml . | nindent 2 }}
{{- end }}
{{ include "kong.containerSecurity" $ }}
volumeMounts:
  {{- include "kong.mounts" $ | nindent 2 }}
{{- end -}}

{{- define "kong.ports" -}}
{{- $ := first . -}}
{{- $mayUseHost := include "kong.mayUseHost" . -}}
{{- $services := dict "proxy" $.Values.proxy "admin" (include "kong.admin" $ | fromYaml) "status" $.Values.status -}}
{{- range $name, $service := $services }}
{{- range $kind, $ending := dict "http" "" "tls" "-tls" }}
{{- with index $service $kind }}
{{- if and .enabled $service.enabled }}
- name: {{ $name }}{{ $ending }}
  containerPort: {{ .containerPort }}
  {{- if and .hostPort $mayUseHost }}
  hostPort: {{ .hostPort }}
  {{- end }}
{{- end }}
{{- end }}
{{- end }}
{{- end }}
{{- range include "kong.streams" $ | fromYamlArray }}
- name: {{ .name }}
  containerPort: {{ .containerPort }}
  protocol: {{ .protocol }}
  {{- if and .hostPort $mayUseHost }}
  hostPort: {{ .hostPort }}
  {{- end }}
{{- end }}
{{- $acceptsNodes := or (eq (include "kong.database" $) "embedded") (include "kong.hasFollowers" $) }}
{{- if and $acceptsNodes (not $.IsFollower) }}
- name: nodes
  containerPort: 8005
{{- end }}
{{- end -}}
