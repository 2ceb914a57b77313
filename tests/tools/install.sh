#!/usr/bin/env bash
# Installs the tools, servers and clients of the tests into target/tools, as any user. Starts nothing.
# What is already installed from the same list or lock file stays as it is.
#   tests/tools/install.sh [conda | debian | python | npm | model | gateway_api | h2spec]...
set -euo pipefail
shopt -s inherit_errexit nullglob
cd "$(dirname "$0")/../.."
. tests/tools/environment.sh
. tests/tools/lists.sh

fail() { echo "$0: $*" >&2; exit 1; }

# once FOLDER INPUT... -- COMMAND...
# Runs the command, unless the folder was completely installed from the same inputs. Programs contain
# their absolute paths, so a folder that has moved is installed again.
once() {
    local folder=$1 inputs=() checksum
    shift
    while [ "$1" != -- ]; do inputs+=("$1"); shift; done
    checksum=$({ echo "$folder"; cat "${inputs[@]}"; } | sha256sum)
    [ "$(cat "$folder/.installed" 2> /dev/null)" != "$checksum" ] || return 0

    echo "Installing ${folder#"$PWD"/}"
    rm -rf "$folder"
    "${@:2}"
    echo "$checksum" > "$folder/.installed"
}

# require_lock LOCK_FILE LIST...
require_lock() { is_locked "$@" || fail "$1 is missing or outdated: run tests/tools/lock.sh, and commit the result"; }

create_conda_environment() {
    local channel settings explicit=$TOOLS/downloads/explicit.txt
    # The lock file has no address in it, so that a mirror in micromamba's settings is used.
    channel=$(CONDA_CHANNELS=conda-forge micromamba info --json | sed -n 's|^ *"\(.*/conda-forge\)/noarch",\?$|\1|p' | head -n 1)
    [ -n "$channel" ] || fail "micromamba doesn't know the address of conda-forge"

    awk -v channel="$channel" 'BEGIN { print "@EXPLICIT" } !/^#/ { print channel "/" $1 "#" $2 }' "$conda_lock" > "$explicit"
    # micromamba adds the environment to a list in the home folder, so it gets another one with the user's settings.
    for settings in ~/.condarc ~/.mambarc; do
        [ ! -f "$settings" ] || cp "$settings" "$TOOLS/downloads"
    done
    HOME=$TOOLS/downloads micromamba create --yes --no-pyc --prefix "$TOOLS/conda" --file "$explicit" > /dev/null
}

# wrap PROGRAM WRAPPER: puts a script on PATH under the name of the program, which starts it through the wrapper.
wrap() {
    rm -f "$TOOLS/bin/${1##*/}"
    printf '#!/bin/sh\nexec %s "$@"\n' "${2@Q} ${1@Q}" > "$TOOLS/bin/${1##*/}"
    chmod +x "$TOOLS/bin/${1##*/}"
}

install_conda() {
    local program
    require_lock "$conda_lock" tests/tools/conda.txt
    once "$TOOLS/conda" "$conda_lock" -- create_conda_environment
    for program in initdb postgres; do
        wrap "$TOOLS/conda/bin/$program" "$PWD/tests/tools/without-root.sh"
    done
}

install_debian() {
    local release programs program
    once "$TOOLS/debian" tests/tools/debian.{txt,sh} -- tests/tools/debian.sh "$TOOLS/debian" "$TOOLS/downloads/debian"

    while read -r release _ programs; do
        for program in $programs; do
            ln -sf "$TOOLS/debian/$release/$program" "$TOOLS/bin"
        done
    done < <(grep -v '^#' tests/tools/debian.txt)
    wrap "$(readlink "$TOOLS/bin/pgbouncer")" "$PWD/tests/tools/without-root.sh"
    for program in chromium-headless-shell rpmbuild; do
        wrap "$(readlink "$TOOLS/bin/$program")" "$PWD/tests/tools/with-own-files.sh"
    done
}

create_python_environment() {
    uv venv --quiet --python "$TOOLS/conda/bin/python3" "$1"
    uv pip sync --quiet --require-hashes --python "$1/bin/python" "$2"
}

install_python() {
    local folder lock lists
    while read -r folder lock lists; do
        # shellcheck disable=SC2086 # a list of paths without spaces
        require_lock "$lock" $lists
        once "$TOOLS/$folder" "$lock" "$conda_lock" -- create_python_environment "$TOOLS/$folder" "$lock"
    done < <(python_environments)
}

# create_npm_folder FOLDER FOLDER_WITH_THE_LOCK_FILE
create_npm_folder() {
    mkdir -p "$1"
    cp "$2"/package{,-lock}.json "$1"
    npm ci --silent --ignore-scripts --prefix "$1"
}

install_npm() {
    local lock code
    # People who work on the console use npm in its folder, so its packages are in the usual place.
    once "$PWD/console/node_modules" console/package{,-lock}.json -- npm ci --silent --ignore-scripts --prefix console

    for lock in tests/plugins/*/*/package-lock.json tests/stock/*/package-lock.json; do
        code=${lock%/*}
        once "$TOOLS/npm/$code" "$code"/package{,-lock}.json -- create_npm_folder "$TOOLS/npm/$code" "$code"
        # Node.js looks for packages beside the code that imports them.
        rm -rf "$code/node_modules"
        ln -s "$TOOLS/npm/$code/node_modules" "$code/node_modules"
    done
}

install_model() {
    local script=tests/stock/llm/small_model.py
    once "$TOOLS/model" "$script" -- "$TOOLS/stock/llm/python/bin/python" "$script" "$TOOLS/model"
}

# Go verifies the module with go.sum, and compiles nothing.
copy_gateway_api() {
    local module settings=${GOENV:-${XDG_CONFIG_HOME:-$HOME/.config}/go/env}
    # Go would keep statistics in the home folder, so it gets another one with the user's settings.
    module=$(GOENV=$settings XDG_CONFIG_HOME=$TOOLS/cache go -C tests/kubernetes/conformance mod download -json sigs.k8s.io/gateway-api | jq -r .Dir)
    mkdir "$1"
    install -m 644 "$module"/config/crd/standard/*.yaml "$1"
}

install_gateway_api() {
    once "$TOOLS/gateway-api" tests/kubernetes/conformance/go.{mod,sum} -- copy_gateway_api "$TOOLS/gateway-api"
}

# Neither conda-forge nor Debian has h2spec.
build_h2spec() {
    local settings=${GOENV:-${XDG_CONFIG_HOME:-$HOME/.config}/go/env}
    GOENV=$settings XDG_CONFIG_HOME=$TOOLS/cache go -C tests/tools/h2spec build -o "$1/h2spec" github.com/summerwind/h2spec/cmd/h2spec
}

install_h2spec() {
    once "$TOOLS/h2spec" tests/tools/h2spec/go.{mod,sum} -- build_h2spec "$TOOLS/h2spec"
    ln -sf "$TOOLS/h2spec/h2spec" "$TOOLS/bin"
}

[ $# != 0 ] || set -- conda debian python npm model gateway_api h2spec
mkdir -p "$TOOLS/bin"
exec 9> "$TOOLS/lock"
flock 9

mkdir -p "$TOOLS/downloads"
for part in "$@"; do
    "install_$part"
done
rm -rf "$TOOLS/downloads"
