#!/usr/bin/env bash
# Knows all that a test can need. For those of these needs that can't be met on this machine, it prints in one line
# what the user has to do. It prints nothing if the system has them all or install.sh can install them.
#   tests/tools/needs.sh NEED...
set -euo pipefail
cd "$(dirname "$0")/../.."
. tests/tools/environment.sh
. tests/tools/lists.sh

succeeds() { "$@" > /dev/null 2>&1; }

remedy_for_conda() {
    if has_conda; then
        return
    elif [ ! -f "$conda_lock" ]; then
        echo "use an x86_64 machine"
    elif ! succeeds type micromamba; then
        echo "install micromamba (https://mamba.readthedocs.io)"
    elif [ -n "${ONLY_SMALL_TOOLS-}" ]; then
        echo "run ./test install"
    fi
}

remedy_for_namespaces() {
    succeeds unshare --map-root-user --net --pid --fork --mount-proc true \
        || echo "allow user namespaces (in a container: --privileged; on Ubuntu: sysctl kernel.apparmor_restrict_unprivileged_userns=0)"
}

remedy() {
    case $1 in
        root) [ "$(id -u)" = 0 ] || echo "run the tests as root" ;;
        namespaces) remedy_for_namespaces ;;
        git) succeeds type git || echo "run apt-get install git" ;;
        clone) remedy git; [ -e .git ] || echo "use a clone instead of a source archive" ;;
        dpkg-dev) succeeds type dpkg-shlibdeps || echo "run apt-get install dpkg-dev" ;;
        clippy) succeeds clippy-driver --version || echo "run rustup component add clippy" ;;
        rustfmt) succeeds cargo fmt --version || echo "run rustup component add rustfmt" ;;
        # These servers refuse to run as root, so without-root.sh puts them into a namespace.
        postgres | pgbouncer) [ "$(id -u)" != 0 ] || remedy_for_namespaces ;;
        *)
            if is_from_conda "$1"; then
                remedy_for_conda
            elif ! names_in tests/tools/{debian,substitutes}.txt | grep --line-regexp --fixed-strings -- "$1" > /dev/null; then
                echo "$0: unknown need '$1': see \"Say what a test needs\" in CONTRIBUTING.md" >&2
                exit 1
            fi
            ;;
    esac
}

for need in "$@"; do
    remedy "$need"
done | sort -u | sed -z 's/\n\(.\)/, and \1/g'
