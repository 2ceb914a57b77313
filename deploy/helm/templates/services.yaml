{{- $proxy := set (deepCopy .Values.proxy) "externalTrafficPolicy" (include "kong.proxy.trafficPolicy" .) }}
{{- $services := dict "proxy" $proxy "udp-proxy" (.Values.udpProxy | default dict) "admin" (include "kong.admin" . | fromYaml) }}
{{- range $name, $service := $services }}
{{- if $service.enabled }}
{{- $serviceName := tpl ($service.nameOverride | default (printf "%s-%s" (include "kong.fullname" $) $name)) $ }}
---
apiVersion: v1
kind: Service
metadata:
  name: {{ $serviceName }}
  namespace: {{ include "kong.namespace" $ }}
  labels:
    {{- include "kong.labels" $ | nindent 4 }}
    {{- range $label, $value := $service.labels }}
    {{ $label }}: {{ include "kong.text" $value | quote }}
    {{- end }}
  {{- with $service.annotations }}
  annotations:
    {{- range $annotation, $value := . }}
    {{ $annotation }}: {{ include "kong.text" $value | quote }}
    {{- end }}
  {{- end }}
spec:
  type: {{ $service.type }}
  {{- range $field := list "loadBalancerClass" "loadBalancerIP" "loadBalancerSourceRanges" "externalIPs" "externalTrafficPolicy" "clusterIP" "ipFamilyPolicy" "ipFamilies" "trafficDistribution" }}
  {{- with index $service $field }}
  {{ $field }}: {{ toJson . }}
  {{- end }}
  {{- end }}
  selector:
    {{- include (has $name (list "proxy" "udp-proxy") | ternary "kong.selector" "kong.memberSelector") $ | nindent 4 }}
  ports:
    {{- range $kind, $ending := dict "http" "" "tls" "-tls" }}
    {{- with index $service $kind }}
    {{- if and .enabled .servicePort }}
    - name: kong-{{ $name }}{{ $ending }}
      port: {{ .servicePort }}
      targetPort: {{ .overrideServiceTargetPort | default .containerPort }}
      {{- with .appProtocol }}
      appProtocol: {{ . }}
      {{- end }}
      {{- if and .nodePort (ne $service.type "ClusterIP") }}
      nodePort: {{ .nodePort }}
      {{- end }}
    {{- end }}
    {{- end }}
    {{- end }}
    {{- range include "kong.streams" $ | fromYamlArray }}
    {{- if eq .service $name }}
    - name: {{ .name }}
      port: {{ .servicePort | default .containerPort }}
      targetPort: {{ .containerPort }}
      protocol: {{ .protocol }}
      {{- with .appProtocol }}
      appProtocol: {{ . }}
      {{- end }}
      {{- if and .nodePort (ne $service.type "ClusterIP") }}
      nodePort: {{ .nodePort }}
      {{- end }}
    {{- end }}
    {{- end }}
{{- with $service.ingress }}
{{- if .enabled }}
---
apiVersion: networking.k8s.io/v1
kind: Ingress
metadata:
  {{- include "kong.metadata" (list $ (printf "-%s" $name) .labels) | nindent 2 }}
  {{- with .annotations }}
  annotations:
    {{- toYaml . | nindent 4 }}
  {{- end }}
spec:
  {{- with .ingressClassName }}
  ingressClassName: {{ . }}
  {{- end }}
  {{- $port := ternary $service.tls.servicePort $service.http.servicePort $service.tls.enabled }}
  {{- $backend := dict "service" (dict "name" $serviceName "port" (dict "number" $port)) }}
  {{- $hosts := .hosts | default list }}
  {{- if or .hostname (not $hosts) }}
  {{- $path := dict "path" .path "pathType" .pathType }}
  {{- $hosts = prepend $hosts (dict "host" .hostname "paths" (list $path)) }}
  {{- end }}
  rules:
    {{- range $hosts }}
    - http:
        paths:
          {{- range .paths }}
          - path: {{ .path }}
            pathType: {{ .pathType }}
            backend:
              {{- toYaml (.backend | default $backend) | nindent 14 }}
          {{- end }}
      {{- with .host }}
      host: {{ . | quote }}
      {{- end }}
    {{- end }}
  {{- with .tls }}
  tls:
    {{- if kindIs "string" . }}
    - secretName: {{ . }}
      hosts:
        {{- range $hosts }}
        - {{ .host | quote }}
        {{- end }}
    {{- else }}
    {{- toYaml . | nindent 4 }}
    {{- end }}
  {{- end }}
{{- end }}
{{- end }}
{{- end }}
{{- end }}
