#!/usr/bin/env bash
# Checks the Terraform configuration in deploy/aws against the schemas of its providers.
#   ./test with tests/aws/validate.sh
set -euo pipefail
cd "$(dirname "$0")/../../deploy/aws"

bash -n node.sh
terraform fmt -check -diff

# Terraform writes files beside the configuration, so it gets a copy. It doesn't ask for newer versions.
export CHECKPOINT_DISABLE=1
work=$(mktemp -d)
trap 'rm -rf "$work"' EXIT
cp ./* "$work"
terraform -chdir="$work" init -backend=false "-plugin-dir=$TOOLS/conda/plugins" > /dev/null
terraform -chdir="$work" validate
