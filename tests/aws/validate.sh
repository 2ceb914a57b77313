#!/usr/bin/env bash
# Checks the Terraform configuration in deploy/aws against the schemas of its providers, and applies it to a mock of AWS.
#   ./test with tests/aws/validate.sh
set -euo pipefail
cd "$(dirname "$0")/../../deploy/aws"

# Terraform writes files into the home folder and beside the configuration, so it gets a folder for both.
# It doesn't ask for newer versions.
work=$(mktemp -d)
trap 'rm -rf "$work"' EXIT
export HOME=$work CHECKPOINT_DISABLE=1

bash -n node.sh
../../tests/aws/backups.sh
terraform fmt -check -diff

cp ./* ../../tests/aws/*.tftest.hcl "$work"
touch "$work/troop_0.0.0_amd64.deb"
terraform -chdir="$work" init -backend=false "-plugin-dir=$TOOLS/conda/plugins" > /dev/null
terraform -chdir="$work" validate
terraform -chdir="$work" test -no-color
