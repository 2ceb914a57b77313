{{- /* The class and the rights of the ingress controller, which runs in the gateway's pods. */}}

{{/* What the controller may do in the namespaces that it watches. */}}
{{- define "kong.controller.watchRules" -}}
- apiGroups: [networking.k8s.io]
  resources: [ingresses]
  verbs: [list, watch]
- apiGroups: [networking.k8s.io]
  resources: [ingresses/status]
  verbs: [patch]
- apiGroups: [gateway.networking.k8s.io]
  resources: [gateways, listenersets, httproutes, grpcroutes, tlsroutes, tcproutes, udproutes, referencegrants, backendtlspolicies]
  verbs: [list, watch]
- apiGroups: [gateway.networking.k8s.io]
  resources:
    - gateways/status
    - listenersets/status
    - httproutes/status
    - grpcroutes/status
    - tlsroutes/status
    - tcproutes/status
    - udproutes/status
    - backendtlspolicies/status
  verbs: [patch]
{{ include "kong.controller.serviceRules" . }}
- apiGroups: [""]
  resources: [secrets, configmaps]
  verbs: [get, list, watch]
- apiGroups: [""]
  resources: [events]
  verbs: [create]
- apiGroups: [configuration.konghq.com]
  resources: [kongplugins, kongconsumers, kongconsumergroups, kongupstreampolicies]
  verbs: [list, watch]
- apiGroups: [configuration.konghq.com]
  resources: [kongplugins/status, kongconsumers/status, kongconsumergroups/status]
  verbs: [patch]
# The controller reads the following kinds to report that it doesn't support them.
- apiGroups: [configuration.konghq.com]
  resources: [kongingresses, tcpingresses, udpingresses, kongcustomentities]
  verbs: [list, watch]
- apiGroups: [incubator.ingress-controller.konghq.com]
  resources: [kongservicefacades]
  verbs: [list, watch]
{{- end -}}

{{- define "kong.controller.serviceRules" -}}
- apiGroups: [""]
  resources: [services]
  verbs: [list, watch]
- apiGroups: [discovery.k8s.io]
  resources: [endpointslices]
  verbs: [list, watch]
{{- end -}}

{{/* What it may do with kinds that have no namespace. */}}
{{- define "kong.controller.clusterRules" -}}
- apiGroups: [networking.k8s.io]
  resources: [ingressclasses]
  verbs: [list, watch]
- apiGroups: [gateway.networking.k8s.io]
  resources: [gatewayclasses]
  verbs: [list, watch]
- apiGroups: [gateway.networking.k8s.io]
  resources: [gatewayclasses/status]
  verbs: [patch]
# Listeners can select the namespaces of their routes by label.
- apiGroups: [""]
  resources: [namespaces]
  verbs: [list, watch]
- apiGroups: [configuration.konghq.com]
  resources: [kongclusterplugins, kongvaults, konglicenses]
  verbs: [list, watch]
- apiGroups: [configuration.konghq.com]
  resources: [kongclusterplugins/status]
  verbs: [patch]
{{- end -}}

{{/* What it may do in its own namespace: elect the pod that writes, find its own address and pods, and give Gateways their Services. */}}
{{- define "kong.controller.ownRules" -}}
# Kubernetes can't restrict `create` to a name.
- apiGroups: [coordination.k8s.io]
  resources: [leases]
  verbs: [create]
- apiGroups: [coordination.k8s.io]
  resources: [leases]
  resourceNames: [{{ (include "kong.controller" . | fromYaml).lease }}]
  verbs: [get, update]
- apiGroups: [""]
  resources: [services]
  verbs: [create, patch, delete]
{{ include "kong.controller.serviceRules" . }}
{{- end -}}

{{/* A role of the gateway's account, and its binding: a list of the context, the name, the namespace or "" for all, and the rules. */}}
{{- define "kong.controller.role" -}}
{{- $ := first . -}}
{{- $name := index . 1 -}}
{{- $namespace := index . 2 -}}
{{- $kind := empty $namespace | ternary "ClusterRole" "Role" -}}
{{- $metadata := dict "name" $name "labels" (include "kong.labels" $ | fromYaml) -}}
{{- if $namespace -}}
{{- $_ := set $metadata "namespace" $namespace -}}
{{- end -}}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: {{ $kind }}
metadata:
  {{- toYaml $metadata | nindent 2 }}
rules:
  {{- last . | nindent 2 }}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: {{ $kind }}Binding
metadata:
  {{- toYaml $metadata | nindent 2 }}
roleRef:
  apiGroup: rbac.authorization.k8s.io
  kind: {{ $kind }}
  name: {{ $name }}
subjects:
  - kind: ServiceAccount
    name: {{ include "kong.serviceAccount" $ }}
    namespace: {{ include "kong.namespace" $ }}
{{- end -}}

{{- if include "kong.hasController" . }}
{{- $controller := include "kong.controller" . | fromYaml }}
{{- if $controller.createsClass }}
---
apiVersion: networking.k8s.io/v1
kind: IngressClass
metadata:
  name: {{ quote $controller.class }}
  labels:
    {{- include "kong.labels" . | nindent 4 }}
  {{- with .Values.ingressController.ingressClassAnnotations }}
  annotations:
    {{- range $name, $value := . }}
    {{ $name }}: {{ include "kong.text" $value | quote }}
    {{- end }}
  {{- end }}
spec:
  controller: {{ $controller.name }}
{{- end }}

{{- if $controller.createsGatewayClass }}
---
apiVersion: gateway.networking.k8s.io/v1
kind: GatewayClass
metadata:
  name: {{ quote $controller.class }}
  labels:
    {{- include "kong.labels" . | nindent 4 }}
spec:
  controllerName: {{ $controller.name }}
{{- end }}

{{- if $controller.createsRoles }}
{{- /* Roles outside of the release's namespace have that namespace in their name, so that releases of the same name don't collide. */}}
{{- $shared := printf "troop:%s:%s" (include "kong.namespace" .) (include "kong.fullname" .) }}
{{- $watchRules := include "kong.controller.watchRules" . }}
{{- $clusterRules := include "kong.controller.clusterRules" . }}
{{- range $controller.namespaces }}
{{ include "kong.controller.role" (list $ $shared . $watchRules) }}
{{- else }}
{{- $clusterRules = printf "%s\n%s" $clusterRules $watchRules }}
{{- end }}
{{- if $controller.readsClusterObjects }}
{{ include "kong.controller.role" (list . $shared "" $clusterRules) }}
{{- end }}
{{ include "kong.controller.role" (list . $controller.lease (include "kong.namespace" .) (include "kong.controller.ownRules" .)) }}
{{- end }}

{{- /*
The definitions aren't in Helm's folder `crds`, because Helm 4 applies that over existing ones, which would replace Kong's. Deleting a
definition deletes all objects of its kind. So for Helm they are hooks, which don't belong to the release, and Argo CD is told to keep them.
*/}}
{{- if $controller.addsDefinitions }}
{{- $annotations := dict "helm.sh/hook" "pre-install,pre-upgrade" }}
{{- if include "kong.isOffline" . }}
{{- $annotations = dict "argocd.argoproj.io/sync-options" "Prune=false,Delete=false" "argocd.argoproj.io/compare-options" "IgnoreExtraneous" }}
{{- end }}
{{- range include "kong.controller.missingDefinitions" . | fromYamlArray }}
{{- $_ := set .metadata "annotations" $annotations }}
---
{{ toYaml . }}
{{- end }}
{{- end }}
{{- end }}
