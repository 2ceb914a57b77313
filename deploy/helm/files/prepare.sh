#!/bin/bash
# The functions of the Job in templates/prepare.yaml, which appends the calls. Each of them can safely run again.
# The image has no JSON parser, so they read the indented output of Kubernetes by lines.
set -euo pipefail
shopt -s inherit_errexit

account=/var/run/secrets/kubernetes.io/serviceaccount
namespace=$(< "$account/namespace")
secrets=api/v1/namespaces/$namespace/secrets
workloads=apis/apps/v1/namespaces/$namespace
last_applied=kubectl.kubernetes.io/last-applied-configuration

# Sends a request to Kubernetes, and prints the response. It prints nothing for a GET of an object that doesn't exist.
request() {
    local method=$1 path=$2 response
    response=$(curl --silent --show-error --max-time 30 --write-out '%{http_code}' --request "$method" \
        --cacert "$account/ca.crt" --header @<(echo "Authorization: Bearer $(< "$account/token")") \
        --url-query pretty=true "${@:3}" "https://kubernetes.default.svc/$path")

    case "$method ${response: -3}" in
    *" 20"?) echo "${response%???}" ;;
    "GET 404") ;;
    *)
        # The response isn't logged, as it can quote a secret from the request.
        echo "$method $path failed with status ${response: -3}" >&2
        return 1
        ;;
    esac
}

# These two change the object at a path, and read the change from standard input. Only `apply` creates a missing object.
apply() { request PATCH "$1?fieldManager=troop&force=true" --header 'Content-Type: application/apply-patch+yaml' --data-binary @-; }
merge() { request PATCH "$1?fieldManager=troop" --header 'Content-Type: application/merge-patch+json' --data-binary @-; }

# Prints a field of an object as JSON, or nothing if it is missing: field OBJECT SECTION NAME.
field() { echo "$1" | sed -nE "/^  \"$2\": \{$/,/^  \}/ { s/,$//; s|^ +\"$3\": ||p }"; }

# Gives a key of a Secret a random value, unless it has one.
generate_secret() {
    local name=$1 key=$2 secret value version

    # The annotations keep Argo CD from pruning a Secret that an earlier version of the chart has rendered.
    secret=$(apply "$secrets/$name" << END
apiVersion: v1
kind: Secret
metadata:
  name: "$name"
  annotations:
    argocd.argoproj.io/sync-options: Prune=false
    argocd.argoproj.io/compare-options: IgnoreExtraneous
END
    )

    value=$(field "$secret" data "$key")
    if [ -n "$value" ]; then
        # `kubectl apply --prune` only deletes objects that have this annotation.
        echo "{\"metadata\": {\"annotations\": {\"$last_applied\": null}}}" | merge "$secrets/$name" > /dev/null
        echo "kept $key in the Secret $name"
        return
    fi

    # With the version, the change fails if another Job has generated a value meanwhile.
    version=$(field "$secret" metadata resourceVersion)
    value=$(od -An -v -N32 -tx1 /dev/urandom | tr -d ' \n')
    echo "{\"metadata\": {\"resourceVersion\": $version}, \"stringData\": {\"$key\": \"$value\"}}" | merge "$secrets/$name" > /dev/null
    echo "generated $key in the Secret $name"
}

# Keeps the number of pods when an autoscaler takes over a StatefulSet. See "kong.autoscaledReplicas" in templates/_replicas.tpl.
hand_over_to_autoscaler() {
    local name=$1 deployment_name=$2 maximum=$3 stateful_set deployment replicas ready applied

    stateful_set=$(request GET "$workloads/statefulsets/$name")
    if [ -z "$stateful_set" ] || [ -n "$(field "$stateful_set" metadata troop/replicas)" ]; then
        echo "the StatefulSet $name has no fixed number of pods"
        return
    fi

    # A client-side apply resets the fields that were in the previous manifest and aren't in the new one.
    applied=$(field "$stateful_set" metadata "$last_applied" | sed -E 's/\\"replicas\\":[0-9]+,//')
    echo "{\"metadata\": {\"annotations\": {\"$last_applied\": ${applied:-null}}}}" | merge "$workloads/statefulsets/$name" > /dev/null

    # A server-side apply resets them unless they have another owner, which this Job now becomes.
    deployment=$(request GET "$workloads/deployments/$deployment_name")
    ready=$(field "$deployment" status readyReplicas)
    replicas=$(field "$stateful_set" spec replicas)
    if [ -n "$ready" ]; then
        echo "WARNING: autoscaling.minReplicas and autoscaling.maxReplicas now count all pods, including the $replicas with a volume." \
            "If they only counted the Deployment's pods, raise both by $replicas to keep your capacity."
    fi

    replicas=$((replicas + ${ready:-0}))
    replicas=$((replicas < maximum ? replicas : maximum))
    echo "{apiVersion: apps/v1, kind: StatefulSet, metadata: {name: '$name'}, spec: {replicas: $replicas}}" |
        apply "$workloads/statefulsets/$name" > /dev/null
    echo "the autoscaler takes over the StatefulSet $name with $replicas pods"
}
