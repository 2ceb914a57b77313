#!/usr/bin/env bash
# Writes the lock files of tools and stock clients, with the version and checksum of every package.
# Only lists that have changed since their lock file was written are resolved again.
set -euo pipefail
shopt -s inherit_errexit nullglob
cd "$(dirname "$0")/../.."
. tests/tools/environment.sh
. tests/tools/lists.sh

resolve_conda() {
    micromamba create --dry-run --json --yes --prefix "$TOOLS/unused" --override-channels --channel conda-forge --file "$1" \
        | python3 -c '
import json, sys
result = json.load(sys.stdin)
if "actions" not in result:
    sys.exit("\n".join(entry["message"] for entry in result["log_history"]))
for package in result["actions"]["LINK"]:
    print("{subdir}/{fn} {sha256}".format(**package))'
}

resolve_python() {
    uv pip compile --quiet --generate-hashes --no-header --no-annotate --python-version 3.11 --python-platform linux "$@"
}

# lock LOCK_FILE RESOLVER LIST...
lock() {
    local resolved
    ! is_locked "$1" "${@:3}" || return 0

    echo "Writing $1"
    resolved=$("${@:2}")
    printf '%s\n' "$(lock_header "${@:3}")" "$resolved" > "$1"
}

lock "$conda_lock" resolve_conda tests/tools/conda.txt

# The other lists are resolved by uv, which is one of these programs.
tests/tools/install.sh conda
while read -r -a environment; do
    lock "${environment[1]}" resolve_python "${environment[@]:2}"
done < <(python_environments)
