{{/* Not empty if the release has the ingress controller. It needs a store to write to, and NOTES.txt warns if there is none. */}}
{{- define "kong.hasController" -}}
{{- if and .Values.ingressController.enabled (ne (include "kong.database" .) "off") }}true{{ end -}}
{{- end -}}

{{/* Not empty for the pods that run the controller and get its permissions. Followers only serve what it has configured. */}}
{{- define "kong.runsController" -}}
{{- if not .IsFollower }}{{ include "kong.hasController" . }}{{ end -}}
{{- end -}}

{{/* The values of the ingress controller, as YAML. The defaults are repeated here, as `--reuse-values` keeps those of the old chart. */}}
{{- define "kong.controller" -}}
{{- $values := .Values.ingressController -}}
class: {{ $values.ingressClass | default "kong" | quote }}
# Kubernetes can't change the controller of a class, so a name per release keeps one from taking the class of another.
name: troop.internal/{{ include "kong.namespace" . }}/{{ include "kong.fullname" . }}
lease: {{ include "kong.fullname" . }}-ingress
namespaces: {{ $values.watchNamespaces | default list | toStrings | uniq | toJson }}
createsClass: {{ ne (toString $values.createIngressClass) "false" }}
createsGatewayClass: {{ include "kong.controller.createsGatewayClass" . | empty | not }}
createsRoles: {{ ne (toString ($values.rbac).create) "false" }}
readsClusterObjects: {{ ne (toString ($values.rbac).enableClusterRoles) "false" }}
# With Kong's chart, `helm install` adds the definitions in spite of installCRDs=false, and guides rely on that.
addsDefinitions: {{ or (ne (toString $values.installCRDs) "false") (and .Release.IsInstall (not (include "kong.isOffline" .))) }}
{{- end -}}

{{/* Not empty if the cluster has Gateway API, and the class is left to the chart. */}}
{{- define "kong.controller.createsGatewayClass" -}}
{{- $values := .Values.ingressController -}}
{{- $creates := ($values.gateways).createClass -}}
{{- if kindIs "invalid" $creates -}}
{{- $creates = $values.createIngressClass -}}
{{- end -}}
{{- if and (ne (toString $creates) "false") (.Capabilities.APIVersions.Has "gateway.networking.k8s.io/v1/GatewayClass") }}true{{ end -}}
{{- end -}}

{{/* What the Service of each Gateway starts from, as JSON. Its owner makes Kubernetes delete it with the release. */}}
{{- define "kong.controller.gatewayService" -}}
{{- $values := (.Values.ingressController.gateways).service | default dict -}}
{{- $owner := dict "apiVersion" "v1" "kind" "Service" "name" (printf "%s-nodes" (include "kong.fullname" .)) -}}
{{- $metadata := dict "ownerReferences" (list $owner) -}}
{{- range $field := list "labels" "annotations" -}}
{{- $texts := dict -}}
{{- range $name, $value := index $values $field -}}
{{- $_ := set $texts $name (include "kong.text" $value) -}}
{{- end -}}
{{- $_ := set $metadata $field $texts -}}
{{- end -}}
{{- $spec := omit $values "labels" "annotations" -}}
{{- $_ := set $spec "type" ($values.type | default "LoadBalancer") -}}
{{- if and (eq $spec.type "LoadBalancer") (not $spec.externalTrafficPolicy) -}}
{{- $_ := set $spec "externalTrafficPolicy" (include "kong.controller.gatewayTrafficPolicy" .) -}}
{{- end -}}
{{- $_ := set $spec "selector" (include "kong.selector" . | fromYaml) -}}
{{- dict "metadata" $metadata "spec" $spec | toJson -}}
{{- end -}}

{{/* The name of the proxy's service. */}}
{{- define "kong.proxy.name" -}}
{{- tpl (.Values.proxy.nameOverride | default (printf "%s-proxy" (include "kong.fullname" .))) . -}}
{{- end -}}

{{/*
The externalTrafficPolicy of the proxy's service, or nothing for Kubernetes' default. With that default, allow lists of private networks
would admit everybody. An existing load balancer keeps its policy, as a change affects its health checks.
*/}}
{{- define "kong.proxy.trafficPolicy" -}}
{{- $policy := .Values.proxy.externalTrafficPolicy | default "" -}}
{{- if and (not $policy) .Values.proxy.enabled (eq .Values.proxy.type "LoadBalancer") -}}
{{- $present := lookup "v1" "Service" (include "kong.namespace" .) (include "kong.proxy.name" .) -}}
{{- $policy = include "kong.keepsClientAddresses" $present | empty | ternary "" "Local" -}}
{{- end -}}
{{- $policy -}}
{{- end -}}

{{/* Not empty if a service gets the policy Local: it has that one already, is no load balancer yet, or doesn't exist. */}}
{{- define "kong.keepsClientAddresses" -}}
{{- if or (ne (dig "spec" "type" "" .) "LoadBalancer") (eq (dig "spec" "externalTrafficPolicy" "" .) "Local") }}true{{ end -}}
{{- end -}}

{{/* The same for the load balancers of this release's Gateways, which share their policy. */}}
{{- define "kong.controller.gatewayTrafficPolicy" -}}
{{- $policy := "Local" -}}
{{- range (lookup "v1" "Service" (include "kong.namespace" .) "").items -}}
{{- $isOfGateway := dig "metadata" "labels" "gateway.networking.k8s.io/gateway-name" "" . -}}
{{- $isOurs := eq (dig "spec" "selector" "app.kubernetes.io/instance" "" .) $.Release.Name -}}
{{- if and $isOfGateway $isOurs (not (include "kong.keepsClientAddresses" .)) -}}
{{- $policy = "Cluster" -}}
{{- end -}}
{{- end -}}
{{- $policy -}}
{{- end -}}

{{/* The ports that the listeners of Gateways get in the pods, as a range. */}}
{{- define "kong.controller.podPorts" -}}
{{- (.Values.ingressController.gateways).podPorts | default "20000-20999" -}}
{{- end -}}

{{/* The settings with which members and followers open these ports, as YAML. */}}
{{- define "kong.controller.listenerEnv" -}}
KONG_LISTENER_PORTS: {{ include "kong.controller.podPorts" . | quote }}
KONG_LISTENER_ADDRESSES: "0.0.0.0, ::"
{{- end -}}

{{/* The settings of the controller, as YAML. */}}
{{- define "kong.controller.env" -}}
{{- $controller := include "kong.controller" . | fromYaml -}}
{{- $fullname := include "kong.fullname" . -}}
KONG_INGRESS_CONTROLLER: "on"
KONG_INGRESS_CLASS: {{ quote $controller.class }}
KONG_INGRESS_CONTROLLER_NAME: {{ $controller.name }}
KONG_INGRESS_LEASE: {{ $controller.lease }}
{{- $gateways := .Values.ingressController.gateways | default dict }}
KONG_INGRESS_GATEWAY_SERVICE: {{ include "kong.controller.gatewayService" . | quote }}
{{- with $gateways.allowedMetadata }}
KONG_INGRESS_GATEWAY_METADATA: {{ join "," . | quote }}
{{- end }}
{{- if $gateways.proxyProtocol }}
KONG_INGRESS_GATEWAY_PROXY_PROTOCOL: "on"
{{- end }}
{{- if .Values.proxy.enabled }}
KONG_INGRESS_PUBLISH_SERVICE: {{ include "kong.proxy.name" . | quote }}
{{- else }}
# This service has no address to show, but tells the controller which pods are its own.
KONG_INGRESS_PUBLISH_SERVICE: {{ $fullname }}-nodes
{{- end }}
{{- if not $controller.readsClusterObjects }}
KONG_INGRESS_WATCH_CLUSTER_OBJECTS: "off"
{{- end }}
{{- with $controller.namespaces }}
KONG_INGRESS_WATCH_NAMESPACES: {{ join "," . | quote }}
{{- end }}
{{- end -}}

{{/* The definitions of Kong's kinds that Kubernetes doesn't have, as a list in YAML. */}}
{{- define "kong.controller.missingDefinitions" -}}
{{- $missing := list -}}
{{- range $path, $_ := .Files.Glob "files/crds/*.yaml" -}}
{{- $definition := $.Files.Get $path | fromYaml -}}
{{- $kind := printf "%s/%s/%s" $definition.spec.group (first $definition.spec.versions).name $definition.spec.names.kind -}}
{{- if not ($.Capabilities.APIVersions.Has $kind) -}}
{{- $missing = append $missing $definition -}}
{{- end -}}
{{- end -}}
{{- toYaml $missing -}}
{{- end -}}

{{/*
The given values that Troop's controller doesn't use, as YAML with two lists of names:
  harmless  those for the container of Kong's controller, its webhook, and its way to the Admin API
  rejected  all others, as they may be meant to change what is served
*/}}
{{- define "kong.controller.otherValues" -}}
{{- $values := .Values.ingressController -}}
{{- $given := omit $values "enabled" "ingressClass" "createIngressClass" "ingressClassAnnotations" "watchNamespaces" "installCRDs" "rbac" "env" "gateways" -}}
{{- range $name, $value := $values.env -}}
{{- $_ := set $given (printf "env.%s" $name) true -}}
{{- end -}}
{{- range $name, $value := omit ($values.rbac | default dict) "create" "enableClusterRoles" -}}
{{- $_ := set $given (printf "rbac.%s" $name) $value -}}
{{- end -}}

{{- $harmless := "image|resources|.*Probe|userDefinedVolumeMounts|admissionWebhook|adminApi|rbac.gatewayAPI" -}}
{{- $harmless = printf "^(%s|env.(kong_admin_.*|log_level|log_format|anonymous_reports))$" $harmless -}}
{{- $names := dict "harmless" list "rejected" list -}}
{{- range $name, $value := $given -}}
{{- $isOff := and (kindIs "map" $value) (eq (toString $value.enabled) "false") -}}
{{- if and $value (not $isOff) -}}
{{- $list := regexMatch $harmless $name | ternary "harmless" "rejected" -}}
{{- $_ := set $names $list (append (get $names $list) (printf "ingressController.%s" $name)) -}}
{{- end -}}
{{- end -}}
{{- toYaml $names -}}
{{- end -}}

{{/* Why the controller can't be enabled with these values or in this cluster, as a list in YAML. */}}
{{- define "kong.controller.problems" -}}
{{- $controller := include "kong.controller" . | fromYaml -}}
{{- $problems := list -}}

{{- if and $controller.createsRoles (eq (include "kong.serviceAccount" .) "default") -}}
{{- $problems = append $problems "ingressController.enabled requires deployment.serviceAccount.create or .name: with the account `default`, other pods could read all Secrets" -}}
{{- end -}}
{{- if not (or $controller.readsClusterObjects $controller.namespaces) -}}
{{- $problems = append $problems "ingressController.rbac.enableClusterRoles=false requires ingressController.watchNamespaces" -}}
{{- end -}}
{{- range (include "kong.controller.otherValues" . | fromYaml).rejected -}}
{{- $problems = append $problems (printf "%s can't be used: Troop's controller doesn't have it; see \"Ingress\" in the chart's README.md" .) -}}
{{- end -}}

{{- if $controller.createsClass -}}
{{- $owner := dig "spec" "controller" $controller.name (lookup "networking.k8s.io/v1" "IngressClass" "" $controller.class) -}}
{{- if ne $owner $controller.name -}}
{{- $advice := "set another ingressController.ingressClass or ingressController.enabled=false, or delete the class if Troop replaces that controller" -}}
{{- $problems = append $problems (printf "the IngressClass %s belongs to the controller %s: %s" $controller.class $owner $advice) -}}
{{- end -}}
{{- end -}}

{{- if $controller.createsGatewayClass -}}
{{- $owner := dig "spec" "controllerName" $controller.name (lookup "gateway.networking.k8s.io/v1" "GatewayClass" "" $controller.class) -}}
{{- if ne $owner $controller.name -}}
{{- $advice := "set another ingressController.ingressClass or ingressController.gateways.createClass=false, or delete the class if Troop replaces that controller" -}}
{{- $problems = append $problems (printf "the GatewayClass %s belongs to the controller %s: %s" $controller.class $owner $advice) -}}
{{- end -}}
{{- end -}}

{{- /* Kong's chart makes its definitions a part of the release with `installCRDs=true`, and Helm deletes what a new chart lacks. */}}
{{- if and .Release.IsUpgrade $controller.createsRoles $controller.readsClusterObjects -}}
{{- $definition := lookup "apiextensions.k8s.io/v1" "CustomResourceDefinition" "" "kongplugins.configuration.konghq.com" -}}
{{- $annotations := dig "metadata" "annotations" dict $definition -}}
{{- $release := list (get $annotations "meta.helm.sh/release-namespace") (get $annotations "meta.helm.sh/release-name") -}}
{{- if and (deepEqual $release (list .Release.Namespace .Release.Name)) (ne (get $annotations "helm.sh/resource-policy") "keep") -}}
{{- $problems = append $problems "this upgrade would delete Kong's CRDs and all their objects: first annotate each of them with helm.sh/resource-policy=keep" -}}
{{- end -}}
{{- end -}}

{{- toYaml $problems -}}
{{- end -}}
