#!/usr/bin/env bash
# Installs what the long trials of `ext-proc` need into target/tools/ext-proc: the firewall and the guardrail of
# examples/ext-proc.
set -euo pipefail
cd "$(dirname "$0")/../.."
. tests/tools/environment.sh

folder=$TOOLS/ext-proc
mkdir -p "$folder"

# install_python NAME ARGUMENTS OF PIP...
install_python() {
    [ -d "$folder/$1" ] || uv venv --quiet --python "$TOOLS/conda/bin/python3" "$folder/$1"
    uv pip install --quiet --python "$folder/$1/bin/python" "${@:2}"
}

install_python guardrail --requirement examples/ext-proc/guardrail/requirements.txt

settings=${GOENV:-${XDG_CONFIG_HOME:-$HOME/.config}/go/env}
GOENV=$settings XDG_CONFIG_HOME=$TOOLS/cache go -C examples/ext-proc/firewall build -buildvcs=false -o "$folder/firewall" .
