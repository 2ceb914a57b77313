#!/usr/bin/env bash
# Links the program again, with the functions that a node runs next to each other.
#
#   loadtest/order.sh LLD INPUTS LOADTEST OUTPUT
#
# LLD is the path of `ld.lld`, and INPUTS the archive that it writes with `--reproduce`.
set -euo pipefail

[ $# = 4 ] || { echo "usage: $0 LLD INPUTS LOADTEST OUTPUT" >&2; exit 2; }
lld=$(realpath -s "$1") loadtest=$3 output=$(realpath -m "$4")
work=$(mktemp -d)
trap 'rm -rf "$work"' EXIT
mkdir "$work/inputs"
tar -C "$work/inputs" --strip-components 1 -xf "$2"
link() { (cd "$work/inputs" && "$lld" "$@"); }

sed '/^--strip-all$/d' "$work/inputs/response.txt" > "$work/inputs/with-names.txt"
link @with-names.txt -o "$work/troop"
"$(dirname "$0")/functions.sh" "$work/troop" "$loadtest" > "$work/order"
# The list also has functions of the C library.
link @response.txt --symbol-ordering-file=../order --no-warn-symbol-ordering -o "$output"
