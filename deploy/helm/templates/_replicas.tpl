{{/*
How the pods are divided, as YAML:
  statefulSet  the number of its pods, or their minimum if it is autoscaled
  deployment   the same; missing if that is left to Kubernetes, which starts one, or to an autoscaler
  equal        whether the StatefulSet takes the place of the Deployment
  autoscaled   whether the autoscaler scales the StatefulSet, in which case there is no Deployment
*/}}
{{- define "kong.replicas" -}}
{{- $database := include "kong.database" . -}}
{{- $count := .Values.replicaCount -}}
{{- $hasCount := not (kindIs "invalid" $count) -}}
{{- $automatic := or .Values.autoscaling.enabled .Values.deployment.daemonset -}}
{{- $usesHost := .Values.deployment.hostNetwork -}}
{{- range list .Values.proxy .Values.admin .Values.status -}}
{{- $usesHost = or $usesHost (.http).hostPort (.tls).hostPort -}}
{{- end -}}
{{- $total := ternary (int $count) 3 $hasCount -}}
{{- $statefulSet := 1 -}}
{{- $equal := false -}}
{{- if eq $database "off" -}}
{{- $statefulSet = 0 -}}
{{- else if not (kindIs "invalid" .Values.persistence.replicaCount) -}}
{{- $statefulSet = .Values.persistence.replicaCount -}}
{{- else if and .Values.autoscaling.enabled (eq $database "embedded") (not $usesHost) -}}
{{- $equal = true -}}
{{- $statefulSet = .Values.autoscaling.minReplicas | default (min 3 .Values.autoscaling.maxReplicas) -}}
{{- else if or $automatic (and $usesHost (not $hasCount)) -}}
{{- /* Three pods with the host's ports would need three machines. */}}
{{- $statefulSet = ternary 3 1 (eq $database "embedded") -}}
{{- else if gt $total 0 -}}
{{- $equal = eq $database "embedded" -}}
{{- /* With PostgreSQL, it only provides the name `kong-0`. A single pod is in the Deployment, which replaces it without a gap. */}}
{{- $statefulSet = ternary $total (min 1 (sub $total 1)) $equal -}}
{{- $count = sub $total $statefulSet -}}
{{- end -}}
statefulSet: {{ $statefulSet }}
equal: {{ $equal }}
autoscaled: {{ and $equal .Values.autoscaling.enabled }}
{{- if $equal }}
deployment: 0
{{- else if not (or $automatic (kindIs "invalid" $count)) }}
deployment: {{ $count }}
{{- end }}
{{- end -}}

{{/*
The field `replicas` of an autoscaled StatefulSet. It is best left out, so that no upgrade or rollback overrules the autoscaler. The
annotation troop/replicas says that it was. But Kubernetes scales to one pod when the field disappears from a manifest. So a StatefulSet
that has had it gets its current number, plus the pods of the Deployment that it replaces. Without `lookup`, files/prepare.sh does this.
*/}}
{{- define "kong.autoscaledReplicas" -}}
{{- $namespace := include "kong.namespace" . -}}
{{- $present := lookup "apps/v1" "StatefulSet" $namespace .Release.Name -}}
{{- if and $present (not (dig "metadata" "annotations" "troop/replicas" "" $present)) -}}
{{- $deployment := lookup "apps/v1" "Deployment" $namespace (include "kong.fullname" .) -}}
{{- add $present.spec.replicas (dig "status" "readyReplicas" 0 $deployment) -}}
{{- end -}}
{{- end -}}

{{/*
The total numbers of pods between which the release has scaled so far, as YAML with `min` and `max`. It is empty unless the autoscaler
still scales the Deployment, in which case its limits don't include the pods of the StatefulSet.
*/}}
{{- define "kong.previousCapacity" -}}
{{- $namespace := include "kong.namespace" . -}}
{{- $autoscaler := lookup "autoscaling/v2" "HorizontalPodAutoscaler" $namespace (include "kong.fullname" .) -}}
{{- if eq (dig "spec" "scaleTargetRef" "kind" "" $autoscaler) "Deployment" -}}
{{- $withVolume := lookup "apps/v1" "StatefulSet" $namespace .Release.Name | dig "spec" "replicas" 0 -}}
min: {{ add $withVolume $autoscaler.spec.minReplicas }}
max: {{ add $withVolume $autoscaler.spec.maxReplicas }}
{{- end -}}
{{- end -}}

{{/*
The service leads to all pods that have an address. A pod that waits for its volume has none, so the names of pods keep an empty one
from starting a second cluster meanwhile. At most three, so that scaling above that restarts nothing.
*/}}
{{- define "kong.seeds" -}}
{{- $service := printf "%s-nodes:8005" (include "kong.fullname" .) -}}
{{- $service -}}
{{- range until (int (min 3 (include "kong.replicas" . | fromYaml).statefulSet)) -}}
, {{ $.Release.Name }}-{{ . }}.{{ $service }}
{{- end -}}
{{- end -}}

{{/*
Not empty for pods that may use the host's ports: a list of the context, and whether they are in the
StatefulSet. If there are two kinds of pods, they must be able to run on the same machine. So must any number of followers.
*/}}
{{- define "kong.mayUseHost" -}}
{{- if not (first .).IsFollower -}}
{{- if or (not (last .)) (include "kong.replicas" (first .) | fromYaml).equal }}true{{ end -}}
{{- end -}}
{{- end -}}

{{/*
Not empty if the members get a PodDisruptionBudget although podDisruptionBudget.enabled is unset. A single pod gets none, as that would
prevent maintenance. Kubernetes evicts no pod that has two budgets, so one in extraObjects or in the namespace also prevents it.
*/}}
{{- define "kong.hasDefaultBudget" -}}
{{- if and (include "kong.wantsDefaultBudget" .) (include "kong.allowsDefaultBudget" .) -}}
{{- if not (include "kong.hasOtherBudget" .) }}true{{ end -}}
{{- end -}}
{{- end -}}

{{/* Not empty if the values call for that budget. */}}
{{- define "kong.wantsDefaultBudget" -}}
{{- $values := .Values -}}
{{- $replicas := include "kong.replicas" . | fromYaml -}}
{{- $others := dig "deployment" 1 $replicas -}}
{{- if and $values.autoscaling.enabled (not $replicas.equal) -}}
{{- $others = $values.autoscaling.minReplicas | default 2 -}}
{{- end -}}
{{- $isUnset := kindIs "invalid" ($values.podDisruptionBudget).enabled -}}
{{- $hasExtra := contains "PodDisruptionBudget" (toYaml $values.extraObjects) -}}
{{- if and $isUnset (gt (add $replicas.statefulSet $others) 1) (not $values.deployment.daemonset) (not $hasExtra) }}true{{ end -}}
{{- end -}}

{{/*
Empty for a release that an earlier chart has installed. Whoever upgrades it may lack the permissions for budgets, and a template can't
test for these without failing. The workloads of all other releases have an annotation.
*/}}
{{- define "kong.allowsDefaultBudget" -}}
{{- $namespace := include "kong.namespace" . -}}
{{- if or .Release.IsInstall (include "kong.isOffline" .) -}}
true
{{- else if not .Values.deployment.daemonset -}}
{{- $workloads := list (lookup "apps/v1" "Deployment" $namespace (include "kong.fullname" .)) -}}
{{- if ne (include "kong.database" .) "off" -}}
{{- $workloads = append $workloads (lookup "apps/v1" "StatefulSet" $namespace .Release.Name) -}}
{{- end -}}
{{- range $workloads }}{{ dig "metadata" "annotations" "troop/default-budget" "" . }}{{ end -}}
{{- end -}}
{{- end -}}

{{/* Not empty if the namespace has a budget from elsewhere that may cover the release's pods, or that has the name of the chart's. */}}
{{- define "kong.hasOtherBudget" -}}
{{- $namespace := include "kong.namespace" . -}}
{{- $fullname := include "kong.fullname" . -}}
{{- $labels := merge (include "kong.labels" . | fromYaml) (dict "app" (include "kong.memberApp" .)) (.Values.podLabels | default dict) -}}
{{- range (lookup "policy/v1" "PodDisruptionBudget" $namespace "").items -}}
{{- $isOwn := eq (dig "metadata" "annotations" "meta.helm.sh/release-name" "" .) $.Release.Name -}}
{{- $mayCover := not $isOwn -}}
{{- range $name, $value := dig "spec" "selector" "matchLabels" dict . -}}
{{- $isComponent := and (eq $name "app.kubernetes.io/component") (has $value (list "app" "store")) -}}
{{- $mayCover = and $mayCover (or $isComponent (eq (get $labels $name | toString) $value)) -}}
{{- end -}}
{{- if or $mayCover (and (not $isOwn) (eq .metadata.name $fullname)) }}true{{ end -}}
{{- end -}}
{{- end -}}
