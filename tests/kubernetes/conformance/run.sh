#!/usr/bin/env bash
# Installs Troop with three replicas in the current kubectl context, and runs the conformance suite of Gateway API.
#   IMAGE=... USABLE_ADDRESS=... tests/kubernetes/conformance/run.sh [FLAGS OF THE SUITE]
# See ../README.md.
set -euo pipefail
: "${IMAGE:?set IMAGE to the image to test}"
: "${USABLE_ADDRESS:?set USABLE_ADDRESS to a free address that a load balancer can ask for}"
report=$(realpath -m "${REPORT:-$(dirname "$0")/report.yaml}")
cd "$(dirname "$0")"

# Go verifies the module with go.sum.
go mod download sigs.k8s.io/gateway-api
definitions=$(go list -m -f '{{.Dir}}' sigs.k8s.io/gateway-api)/config/crd/standard
kubectl apply --server-side --filename "$definitions" > /dev/null
kubectl wait --for=condition=Established crd/gatewayclasses.gateway.networking.k8s.io > /dev/null

chart=../../../deploy/helm
helm upgrade --install kong "$chart" --namespace troop-conformance --create-namespace \
    --set "image.unifiedRepoTag=$IMAGE,replicaCount=3,ingressController.enabled=true" > /dev/null
kubectl --namespace troop-conformance rollout status statefulset/kong --timeout=10m
kubectl wait --for=condition=Accepted gatewayclass/kong --timeout=2m

# The suite reads the supported features from the GatewayClass. `go vet` would take minutes to analyze the suite's libraries.
exec go test -v -vet=off -count=1 -timeout=2h . -args \
    -gateway-class=kong -conformance-profiles=GATEWAY-HTTP,GATEWAY-GRPC,GATEWAY-TLS,GATEWAY-TCP,GATEWAY-UDP \
    -usable-address="$USABLE_ADDRESS" -unusable-address=192.0.2.1 \
    -organization=troop -project=troop -url="${PROJECT_URL:-https://troop.internal}" -contact="${PROJECT_URL:-https://troop.internal}" \
    -version="$(sed -n 's/^appVersion: "\?\([^"]*\)"\?$/\1/p' "$chart/Chart.yaml")" -report-output="$report" "$@"
