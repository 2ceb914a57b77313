# shellcheck shell=bash
# Says which lock files exist and whether they fit their lists. install.sh and lock.sh read this file.

# shellcheck disable=SC2034 # for the scripts that read this file
conda_lock=tests/tools/conda-$(uname -m).lock

# Prints a line for each Python environment: its folder, its lock file, and the lists that it is resolved from.
python_environments() {
    local area list name
    echo python tests/tools/requirements.lock tests/tools/requirements.txt

    for area in tests/stock/[a-z]*/; do
        name=$(basename "$area")
        echo "stock/$name/python" "${area}requirements.lock" tests/stock/requirements.txt "$area"requirements.tx[t]
        for list in "$area"requirements-*.txt; do
            echo "stock/$name/$(basename "${list##*-}" .txt)" "${list%.txt}.lock" "$list"
        done
    done
}

# Prints the first line of the lock file for these lists.
lock_header() {
    echo "# Written by tests/tools/lock.sh, from lists with the checksum $(grep -hv '^#' "$@" | sha256sum | cut -c 1-16)."
}

# is_locked LOCK_FILE LIST...
is_locked() { [ -f "$1" ] && [ "$(head -n 1 "$1")" = "$(lock_header "${@:2}")" ]; }
