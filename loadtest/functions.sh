#!/usr/bin/env bash
# Lists the functions that a node runs, starting with those that every node needs.
#
#   loadtest/functions.sh PROGRAM LOADTEST
#
# Linux maps a program in pieces of 64 kB. A node runs an eighth of its code, but in the compiler's order that is in more than
# half of all pieces. With this list, the linker puts it side by side. PROGRAM must have its symbols. Needs valgrind and nginx.
set -euo pipefail

[ $# = 2 ] || { echo "usage: $0 PROGRAM LOADTEST" >&2; exit 2; }
program=$(realpath "$1") loadtest=$2
work=$(mktemp -d)
trap 'rm -rf "$work"' EXIT
cat > "$work/traced" <<END
#!/bin/sh
exec valgrind --quiet --tool=callgrind --demangle=no --separate-recs=1 --callgrind-out-file="$work/calls.%p" "$program" "\$@"
END
chmod +x "$work/traced"

# Runs the load test with these arguments, and lists the functions that were called and have a name.
functions_of() {
    "$loadtest" --troop "$work/traced" --peers none --rounds 1 --out "$work/report" "$@" >&2
    sed -n 's/^c\?fn=([0-9]*) \([A-Za-z_]\)/\1/p' "$work"/calls.* | LC_ALL=C sort -u
    rm "$work"/calls.*
}

# This takes long enough for background tasks to run too.
functions_of --scenario plain --seconds 15 > "$work/order"
grep -q troop_proxy "$work/order" || { echo "$0: the proxy hasn't run under valgrind" >&2; exit 1; }
# Without TLS, whose handshakes time out under valgrind.
functions_of --quick --scenario http2,key-auth-rate-limiting,log-plugins >> "$work/order"
awk '!seen[$0]++' "$work/order"
