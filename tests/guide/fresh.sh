#!/usr/bin/env bash
# Pastes the README's commands into a minimal Debian that only has Rust and the last commit: from `./run` to three nodes.
# With a package, the three nodes come from that instead, and nothing is compiled.
# Needs root, debootstrap and access to Debian's archive.
#   tests/guide/fresh.sh [target/packages/troop_0.5.0_amd64.deb]
set -euo pipefail
package=${1:+$(realpath "$1")}
cd "$(dirname "$0")/../.."
fail() { echo "FAIL: $*" >&2; exit 1; }

# commands SECTION: the lines of the section's code blocks
# shellcheck disable=SC2016 # the backticks are Markdown
commands() { sed -n "/^## $1\$/,/^## /p" README.md | sed -n '/^```sh$/,/^```$/{/^```/!p}'; }
mapfile -t cluster < <(commands "Run a cluster")
start=${cluster[0]} requests=$(printf '%s\n' "${cluster[@]:1:3}")

system=$(mktemp -d)
trap 'rm -rf --one-file-system "$system"' EXIT
chmod 755 "$system"
unshare --mount debootstrap --variant=minbase bookworm "$system" > /dev/null
# As in Debian's container image, there are no lists of packages.
rm -rf "$system"/var/lib/apt/lists/*
echo '127.0.0.1 localhost' > "$system/etc/hosts"

# inside NETWORK SCRIPT: runs the script in the new system, with the network `shared` or its `own`
inside() {
    local network=() setup=true
    [ "$1" = shared ] || network=(--net) setup='ip link set lo up'
    unshare "${network[@]}" --pid --fork --kill-child --mount-proc="$system/proc" sh -c "$setup"' && exec "$@"' - \
        chroot "$system" env -i PATH=/usr/sbin:/usr/bin:/opt/rust/bin CARGO_HOME=/opt/cargo TERM=dumb bash -ec "cd /srv; $2"
}

if [ -n "$package" ]; then
    cp "$package" "$system/srv"
    inside shared 'apt-get update && apt-get install -y ./troop_*.deb' > /dev/null
    start='/usr/share/troop/cluster/start.sh ~/troop-cluster'
else
    git archive HEAD | tar -x -C "$system/srv"
    cargo fetch --locked --quiet
    mkdir -p "$system/opt/rust" "$system/opt/cargo"
    cp -a "$(rustc --print sysroot)"/{bin,lib} "$system/opt/rust"
    cp -a "${CARGO_HOME:-$HOME/.cargo}/registry" "$system/opt/cargo"
    # installs and builds, without taking this machine's ports
    inside shared './run --help' > /dev/null
    first=$(commands "Quick start" | grep -v '^\./')
    inside own "
        ./run > log 2>&1 &
        until grep -qs 'Console .*localhost:8002' log; do kill -0 \$! || { cat log; exit 1; }; sleep 0.1; done
        ($first
        ) > first"
    grep -q '"connections_active"' "$system/srv/first" || fail "wrong response: $(cat "$system/srv/first")"
fi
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
