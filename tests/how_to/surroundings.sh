# shellcheck shell=bash
# What the how-tos expect their reader to have. run.py reads this into the shell of each page.
set -euo pipefail

ip link set lo up
printf '%s\n' '127.0.0.1 localhost kong-db' 10.0.0.{'1 node-a','2 node-b','3 node-c'} > hosts
mount --bind hosts /etc/hosts
mkdir bin
ln -s "$PROGRAM" bin/troop
ln -s "$PROJECT/config" config
ln -s "$PROJECT/tests" tests
export PATH=$PWD/bin:$PATH

# The current directory stands for the reader's clone, and this one for the rest of the machine.
mkdir outside
export HOME=$PWD/outside TMPDIR=$PWD/outside TROOP_PREFIX=$PWD/outside/prefix

# Requests to an Admin API must succeed. As on a terminal, there is no progress meter.
curl() {
  case "$*" in
    *localhost:8?01/*) command curl -sS --fail-with-body "$@" ;;
    *) command curl -sS "$@" ;;
  esac
}

# run.py limits the time.
wait_for() { until "$@" > /dev/null 2>&1; do sleep 0.1; done; }
wait_for_ports() { for port in "$@"; do wait_for curl "localhost:$port"; done; }

# The node of the README's quick start, with the route that the reader has added there.
start_troop() {
  troop start > quick-start.log 2>&1 &
  wait_for curl --fail localhost:8007/status/ready

  local commands
  commands=$(sed -n '/^## Quick start/,/^## /p' "$PROJECT/README.md" | grep '^curl .*localhost:8001/')
  eval "$commands"
}

# Provides the examples, and the Python environment that the page would have installed into `target/NAME`.
# use_example NAME ENVIRONMENT
use_example() {
  mkdir -p target
  ln -s "$PROJECT/examples" examples
  ln -s "$TOOLS/$2" "target/$1"
  export PYTHONDONTWRITEBYTECODE=1
}

start_notes() {
  "$TOOLS/stock/mcp/python/bin/python" "$PROJECT/examples/mcp/server.py" 8090 > notes.log 2>&1 &
  wait_for_ports 8090
}

is_listening() { (exec 3<> "/dev/tcp/127.0.0.1/$1"); }

# A limit must not start again while a page counts.
not_at_the_end_of_an_hour() { [ $((EPOCHSECONDS % 3600)) -lt 3570 ]; }

# Makes this machine node-a, in a network with node-b and node-c.
connect_machines() {
  hostname node-a
  mount -t tmpfs none /run
  ip link add switch up type bridge
  ip address add 10.0.0.1/24 dev switch
  local address name
  grep 'node-[bc]' hosts | while read -r address name; do
    ip netns add "$name"
    ip link add "$name" up master switch type veth peer eth0 netns "$name"
    ip -n "$name" address add "$address/24" dev eth0
    ip -n "$name" link set eth0 up
    ip -n "$name" link set lo up
  done
}

# on MACHINE COMMAND...
on() { TROOP_PREFIX=$HOME/$1 TROOP_NODE_NAME=$1 nsenter "--net=/run/netns/$1" "${@:2}"; }

provider=$PROJECT/tests/plugins/openid_connect/certified

start_identity_provider() {
  export ISSUER=http://localhost:9000 CLIENT_ID=app CLIENT_SECRET='a+secret&more'
  node "$provider/how-to.js" serve > provider.log 2>&1 &
  wait_for_ports 9000
}

log_in_with_a_browser() { node "$provider/how-to.js" log-in "$1"; }

# Kong's settings, and its tables with a protected route.
start_kong_database() {
  cd "$HOME" || return
  printf '%s\n' 'database = postgres' 'pg_host = kong-db' "prefix = $PWD/kong" \
    'proxy_listen = 0.0.0.0:8000' 'anonymous_reports = off' > kong.conf
  # Readers don't have this variable, and it would override the prefix in the page's settings file.
  unset TROOP_PREFIX

  # The server's shared memory goes away with the page's processes.
  mount -t tmpfs none /dev/shm
  initdb --no-sync --username=kong --auth=trust --encoding=UTF8 -D database > postgres.log
  unshare --ipc postgres -D database -h kong-db -k '' >> postgres.log 2>&1 &
  wait_for createdb -h kong-db -U kong kong
  psql -h kong-db -U kong -v ON_ERROR_STOP=1 \
    -f "$PROJECT/tests/node/kong_database/tables.sql" -f "$PROJECT/tests/how_to/kong.sql"
}
