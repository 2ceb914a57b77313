#!/usr/bin/env bash
# Checks the Terraform configuration in deploy/aws, with `terraform` or `tofu`. Says what it can't check.
# Validating it downloads the providers, several hundred megabytes, so that needs `--providers`.
set -euo pipefail
cd "$(dirname "$0")/../../deploy/aws"

bash -n node.sh
if ! terraform=$(command -v terraform || command -v tofu); then
    echo '!! NOT CHECKED: deploy/aws. Install Terraform or OpenTofu.'
    [ "${1-}" != --providers ]
    exit
fi
"$terraform" fmt -check -diff
if [ "${1-}" != --providers ]; then
    echo '!! NOT CHECKED: deploy/aws against the schemas of its providers. Run tests/aws/validate.sh --providers.'
    exit
fi
work=$(mktemp -d)
trap 'rm -rf "$work"' EXIT
cp ./* "$work"
"$terraform" -chdir="$work" init -backend=false > /dev/null
"$terraform" -chdir="$work" validate
