# shellcheck shell=bash
# Says what the lists of tools contain, and whether the lock files fit them. The other scripts read this file.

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

# names_in LIST...: prints the names under which tests need the Debian packages of these lists.
names_in() { grep --no-filename --only-matching '^[^# ]*' "$@" | sort -u; }

has_conda() { [ -f "$TOOLS/conda/.installed" ]; }

# Whether only conda-forge can meet this need. `all-tools` stands for all that install.sh installs.
is_from_conda() { [[ $1 =~ ^(all-tools|helm|node|prometheus|valgrind)$ ]]; }

# Prints what an area of tests/stock needs beside its Python packages.
stock_needs() {
    case $1 in
        dns) echo dnsmasq ;;
        lua) echo namespaces nginx openssl penlight redis tinyproxy ;;
        openid) echo redis ;;
        streams) echo curl dnsmasq haproxy openssl postgres redis ;;
        *) echo all-tools namespaces ;;
    esac
}
