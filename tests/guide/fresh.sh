#!/usr/bin/env bash
# Pastes the README's five commands into a minimal Debian: from the package to three nodes and a first request.
# Needs root, debootstrap and access to Debian's archive. Takes a few minutes.
#   tests/guide/fresh.sh target/packages/troop_0.1.0_amd64.deb
set -euo pipefail
package=$(realpath "$1")
cd "$(dirname "$0")/../.."
fail() { echo "FAIL: $*" >&2; exit 1; }

# commands SECTION: the lines of the section's code blocks
commands() { sed -n "/^## $1\$/,/^## /p" README.md | sed -n '/^```sh$/,/^```$/{/^```/!p}'; }
mapfile -t cluster < <(commands "Run a cluster")
install=$(commands "Quick start" | sed -n 1p) start=${cluster[0]} requests=$(printf '%s\n' "${cluster[@]:1:3}")

system=$(mktemp -d)
trap 'rm -rf --one-file-system "$system"' EXIT
chmod 755 "$system"
unshare --mount debootstrap --variant=minbase bookworm "$system" > /dev/null
# As in Debian's container image, there are no lists of packages.
rm -rf "$system"/var/lib/apt/lists/*
echo '127.0.0.1 localhost' > "$system/etc/hosts"
cp "$package" "$system/srv"

# inside NETWORK SCRIPT: runs the script in the new system, with the network `shared` or its `own`
inside() {
    local network=() setup=true
    [ "$1" = shared ] || network=(--net) setup='ip link set lo up'
    unshare "${network[@]}" --pid --fork --kill-child --mount-proc="$system/proc" sh -c "$setup"' && exec "$@"' - \
        chroot "$system" env -i PATH=/usr/sbin:/usr/bin TERM=dumb bash -ec "cd /srv; $2"
}

inside shared "$install" <<< y > /dev/null
inside own "
    ($start
    ) > log 2>&1 &
    until grep -qs 'The cluster is ready' log; do kill -0 \$! || { cat log; exit 1; }; sleep 0.1; done
    $requests > response
    for node in 1 2 3; do
        curl -s -o /dev/null -w '%{http_code} ' localhost:8\${node}01/services >> statuses
        openssl s_client -connect 127.0.0.1:8\${node}05 < /dev/null >> handshakes 2>&1 || true
    done"
echo
grep -q '"connections_active"' "$system/srv/response" || fail "wrong response: $(cat "$system/srv/response")"
[ "$(xargs < "$system/srv/statuses")" = "401 401 401" ] || fail "the Admin API doesn't need a token"
[ "$(grep -c '^New, TLSv1.3' "$system/srv/handshakes")" = 3 ] || fail "the nodes don't use TLS"
echo "the README's commands work"
