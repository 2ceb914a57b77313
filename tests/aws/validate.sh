#!/usr/bin/env bash
# Checks the Terraform configuration in deploy/aws against the schemas of its providers.
#   ./test with tests/aws/validate.sh
set -euo pipefail
cd "$(dirname "$0")/../../deploy/aws"

# Terraform writes files into the home folder and beside the configuration, so it gets a folder for both.
# It doesn't ask for newer versions.
work=$(mktemp -d)
trap 'rm -rf "$work"' EXIT
export HOME=$work CHECKPOINT_DISABLE=1

bash -n node.sh
terraform fmt -check -diff

cp ./* "$work"
terraform -chdir="$work" init -backend=false "-plugin-dir=$TOOLS/conda/plugins" > /dev/null
terraform -chdir="$work" validate
