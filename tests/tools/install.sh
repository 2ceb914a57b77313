#!/usr/bin/env bash
# Installs the tools, servers and clients of the tests into target/tools, as any user. Starts nothing.
# What is already installed from the same list or lock file stays as it is.
#   tests/tools/install.sh           installs all that can be installed on this machine
#   tests/tools/install.sh NEED...   only installs what meets these needs, which needs.sh lists
#   tests/tools/install.sh conda     only installs the programs of conda.txt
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
    type micromamba > /dev/null 2>&1 || fail "the programs from conda-forge need micromamba: install it, or run ./test without them"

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

# put_on_path FOLDER PROGRAM: links the program into the folder, or writes a script there that starts it through its wrapper.
put_on_path() {
    local wrapper entry=$1/${2##*/}
    case ${2##*/} in
        initdb | pgbouncer | postgres) wrapper=$PWD/tests/tools/without-root.sh ;;
        chromium-headless-shell | openssl | rpmbuild) wrapper=$PWD/tests/tools/with-own-files.sh ;;
        *) ln -sf "$2" "$entry"; return ;;
    esac

    rm -f "$entry"
    printf '#!/bin/sh\nexec %s "$@"\n' "${wrapper@Q} ${2@Q}" > "$entry"
    chmod +x "$entry"
}

install_conda() {
    require_lock "$conda_lock" tests/tools/conda.txt
    once "$TOOLS/conda" "$conda_lock" -- create_conda_environment
    put_on_path "$TOOLS/bin" "$TOOLS/conda/bin/initdb"
    put_on_path "$TOOLS/bin" "$TOOLS/conda/bin/postgres"
}

# link_debian LIST FOLDER: puts the unpacked programs of a list into a folder that is on PATH.
link_debian() {
    local line pattern program
    while read -r -a line; do
        grep --quiet --line-regexp "${line[0]}" "$TOOLS/debian/names" || continue
        for pattern in "${line[@]:3}"; do
            for program in "$TOOLS/debian/${line[1]}"/$pattern; do
                put_on_path "$2" "$program"
            done
        done
    done < <(grep -v '^#' "$1")
}

# install_debian NEED...: unpacks the packages for those of the needs that Debian has to meet.
install_debian() {
    local names lists=(tests/tools/debian.txt)
    if ! has_conda; then
        lists+=(tests/tools/substitutes.txt)
        # These may be left from an installation of conda-forge's PostgreSQL.
        rm -f "$TOOLS"/bin/{initdb,postgres}
    fi
    mapfile -t names < <(names_in "${lists[@]}" | grep --line-regexp --fixed-strings "${@/#/--regexp=}")
    [ ${#names[@]} != 0 ] || return 0

    once "$TOOLS/debian" tests/tools/{debian.sh,debian.txt,substitutes.txt} -- mkdir "$TOOLS/debian"
    tests/tools/debian.sh "$TOOLS/debian" "$TOOLS/downloads/debian" "${names[@]}"
    link_debian tests/tools/debian.txt "$TOOLS/bin"
    link_debian tests/tools/substitutes.txt "$TOOLS/substitutes"
}

create_python_environment() {
    uv venv --quiet --python "$TOOLS/conda/bin/python3" "$1"
    uv pip sync --quiet --require-hashes --python "$1/bin/python" "$2"
}

create_python_environment_without_conda() {
    local wheels=("$DEBIAN"/usr/share/python-wheels/pip-*.whl)
    "$DEBIAN/usr/bin/python3" -m venv --without-pip "$1"
    "$1/bin/python" "${wheels[0]}/pip" install --quiet --no-cache-dir --no-compile --no-deps --require-hashes --requirement "$2"
}

# install_python [PREFIX]: installs the Python environments whose folders start with the prefix.
install_python() {
    local folder lock lists
    while read -r folder lock lists; do
        [[ $folder == "${1-}"* ]] || continue
        # shellcheck disable=SC2086 # a list of paths without spaces
        require_lock "$lock" $lists

        if has_conda; then
            once "$TOOLS/$folder" "$lock" "$conda_lock" -- create_python_environment "$TOOLS/$folder" "$lock"
        else
            once "$TOOLS/$folder" "$lock" -- create_python_environment_without_conda "$TOOLS/$folder" "$lock"
        fi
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

install_all_tools() {
    local names
    mapfile -t names < <(names_in tests/tools/debian.txt)

    install_conda
    install_debian "${names[@]}"
    install_python
    install_npm
    install_model
    install_gateway_api
    install_h2spec
}

install_all_without_conda() {
    local names area
    # Only tests that also need conda-forge use these three.
    mapfile -t names < <(names_in tests/tools/{debian,substitutes}.txt | grep -Evx 'chromium|nghttp|pgbouncer')

    install_debian "${names[@]}"
    install_python python
    for area in tests/stock/[a-z]*/; do
        [[ $(stock_needs "$(basename "$area")") == *all-tools* ]] || install_python "${area#tests/}"
    done
}

install_needs() {
    local need
    # This comes first, because it decides whether Debian's substitutes are needed.
    for need in "$@"; do
        if has_conda || is_from_conda "$need" || [ "$need" = conda ]; then
            install_conda
            break
        fi
    done

    install_debian runner "$@"
    for need in "$@"; do
        case $need in
            all-tools) install_all_tools ;;
            node) install_npm ;;
            python) install_python python ;;
        esac
    done
}

mkdir -p "$TOOLS"/{bin,substitutes}
exec 9> "$TOOLS/lock"
flock 9

mkdir -p "$TOOLS/downloads"
if [ $# != 0 ]; then
    install_needs "$@"
elif [ -z "$(tests/tools/needs.sh all-tools)" ]; then
    install_all_tools
else
    install_all_without_conda
fi
rm -rf "$TOOLS/downloads"
