#!/usr/bin/env bash
# Checks the Terraform configuration in deploy/aws, with `terraform` or `tofu`. Says what it can't check.
# Unless the providers are installed from conda-forge, validating downloads them (several hundred megabytes) and needs `--providers`.
set -euo pipefail
cd "$(dirname "$0")/../../deploy/aws"

bash -n node.sh
if ! terraform=$(command -v terraform || command -v tofu); then
    echo '!! NOT CHECKED: deploy/aws. Install Terraform or OpenTofu.'
    [ "${1-}" != --providers ]
    exit
fi
"$terraform" fmt -check -diff
options=()
plugins=$(dirname "$terraform")/../plugins
if [ -d "$plugins/registry.terraform.io/hashicorp/aws" ]; then
    options=("-plugin-dir=$plugins")
elif [ "${1-}" != --providers ]; then
    echo '!! NOT CHECKED: deploy/aws against the schemas of its providers. Run tests/aws/validate.sh --providers.'
    exit
fi
work=$(mktemp -d)
trap 'rm -rf "$work"' EXIT
cp ./* "$work"
"$terraform" -chdir="$work" init -backend=false "${options[@]}" > /dev/null
"$terraform" -chdir="$work" validate
