#!/usr/bin/env bash
# Checks what the Helm chart renders, and the manifests in deploy/kubernetes, against the schemas of Kubernetes.
# Needs `helm` and `kubernetes-validate`.
set -euo pipefail
cd "$(dirname "$0")/../.."
work=$(mktemp -d)
trap 'rm -rf "$work"' EXIT

render() { helm template kong deploy/helm "${@:2}" > "$work/$1.yaml"; }
render defaults
render kongs-values --values tests/helm/kongs-values.yaml
render postgres --set postgresql.enabled=true,env.database=postgres,env.pg_user=kong,env.pg_password=kongpass
render dbless --set "dblessConfig.config=_format_version: '3.0'"
render high-availability --values tests/helm/high-availability.yaml
render daemons --set deployment.daemonset=true
render autoscaling --set autoscaling.enabled=true,resources.requests.cpu=1,podDisruptionBudget.enabled=true
render followers --set followers.enabled=true,followers.resources.requests.cpu=1,env.ssl_cert_key=key \
    --set 'followers.networkPolicy.enabled=true,followers.networkPolicy.egress[0].ports[0].port=443'
render ingress --set 'ingressController.enabled=true,ingressController.watchNamespaces={shop}'
render public --set admin.enabled=true,proxy.ingress.enabled=true,proxy.ingress.hostname=a.example
cp deploy/kubernetes/*.yaml "$work"
rm "$work/kustomization.yaml"
# It only warns about kinds that it doesn't know, such as those with a wrong apiVersion.
report=$(kubernetes-validate --strict "$work"/*.yaml 2>&1) || true
if grep -v '^INFO .* passed ' <<< "$report" >&2; then exit 1; fi
