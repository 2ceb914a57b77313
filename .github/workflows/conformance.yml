# Runs the conformance suite of Gateway API in a cluster of kind.
name: conformance

on:
  push:
    branches: [main]
  workflow_dispatch:

permissions:
  contents: read

jobs:
  gateway-api:
    runs-on: ubuntu-24.04
    timeout-minutes: 90
    steps:
      - uses: actions/checkout@v5
      - uses: actions/setup-go@v6
        with:
          go-version-file: tests/kubernetes/conformance/go.mod
          cache-dependency-path: tests/kubernetes/conformance/go.sum
      - name: Build the image
        run: docker build --build-arg BUILT_FROM_COMMIT="$GITHUB_SHA" --tag troop:conformance .
      - name: Create a cluster
        run: |
          docker network create --subnet 172.30.0.0/16 --ip-range 172.30.0.0/24 kind
          kind create cluster --wait 5m
          kind load docker-image troop:conformance
      - name: Install load balancers
        run: |
          helm install metallb metallb --repo https://metallb.github.io/metallb --version 0.15.2 \
            --namespace metallb --create-namespace --wait
          kubectl apply --namespace metallb --filename tests/kubernetes/conformance/metallb.yaml
      - run: tests/kubernetes/conformance/run.sh
        env:
          IMAGE: troop:conformance
          USABLE_ADDRESS: 172.30.2.1
          PROJECT_URL: ${{ github.server_url }}/${{ github.repository }}
          REPORT: ${{ runner.temp }}/report.yaml
      - uses: actions/upload-artifact@v4
        if: ${{ !cancelled() }}
        with:
          name: conformance-report
          path: ${{ runner.temp }}/report.yaml
