# shellcheck shell=bash
# What the how-tos with Keycloak expect their reader to have, and what they do outside of the shell.

users=$PROJECT/tests/how_to/keycloak/users.py

# The page's network has nothing but loopback, so the clients can't reach their makers.
export CLAUDE_CODE_DISABLE_NONESSENTIAL_TRAFFIC=1 DISABLE_AUTOUPDATER=1
mkdir -p "$HOME/.codex"
printf '%s\n' 'check_for_update_on_startup = false' 'analytics.enabled = false' 'otel.metrics_exporter = "none"' \
  'features = {plugins = false, apps = false}' > "$HOME/.codex/config.toml"

# Without its install script, npm's `claude` is only a placeholder.
ln -s "$PROJECT"/tests/stock/llm/node_modules/@anthropic-ai/claude-code-linux-*64/claude bin/claude
ln -s "$PROJECT/tests/stock/llm/node_modules/.bin/codex" bin/codex

printf '%s\n' '[user]' 'name = A developer' 'email = developer@example.com' > "$HOME/.gitconfig"

# Claude Code only logs in on a terminal.
claude() {
  if [ "${2-}" = login ]; then
    python3 -c 'import pty, sys; sys.exit(pty.spawn(sys.argv[1:]) != 0)' claude "$@"
  else
    command claude "$@"
  fi
}

# The clients open this as the user's browser.
cat > bin/xdg-open << END
#!/bin/sh
python3 "$users" browse "\$LOGIN_USER" "\$1" >> "$PWD/browser.log" 2>&1 &
END
chmod +x bin/xdg-open
export BROWSER=$PWD/bin/xdg-open DISPLAY=:0

start_keycloak() {
  export KEYCLOAK_ADMIN_PASSWORD=admin
  echo "127.0.0.1 $(hostname)" >> hosts
  "$PROJECT/tests/how_to/keycloak/start.sh" > keycloak.log 2>&1 &
  until grep -q 'Listening on' keycloak.log; do kill -0 $!; sleep 1; done
  wait_for curl --fail localhost:8080/realms/master/protocol/openid-connect/token \
    -d grant_type=password -d client_id=admin-cli -d username=admin -d "password=$KEYCLOAK_ADMIN_PASSWORD"
}

# A cluster whose first node has the usual ports, except that a load balancer has port 8000.
start_three_nodes() {
  local secret node
  secret=$(openssl rand -hex 32)
  for node in 0 1 2; do
    TROOP_PREFIX=$HOME/node-$node TROOP_NODE_NAME=node-$node TROOP_CLUSTER=on TROOP_CLUSTER_SECRET=$secret \
      TROOP_CLUSTER_SEEDS=127.0.0.1:8005,127.0.0.1:8105,127.0.0.1:8205 TROOP_CLUSTER_LISTEN=127.0.0.1:8${node}05 \
      TROOP_PROXY_LISTEN=127.0.0.1:8${node}10 TROOP_ADMIN_LISTEN=127.0.0.1:8${node}01 TROOP_ADMIN_GUI_LISTEN=127.0.0.1:8${node}02 \
      TROOP_STATUS_LISTEN=127.0.0.1:8${node}07 TROOP_PROXY_ERROR_LOG=/dev/stderr troop start > "node-$node.log" 2>&1 &
  done
  for node in 0 1 2; do wait_for curl --fail "localhost:8${node}07/status/ready"; done
  export TROOP_PREFIX=$HOME/node-0

  cat > balancer.yml << 'END'
_format_version: "3.0"
upstreams: [{name: nodes, targets: [{target: "127.0.0.1:8010"}, {target: "127.0.0.1:8110"}, {target: "127.0.0.1:8210"}]}]
services: [{name: nodes, host: nodes, routes: [{paths: [/], preserve_host: true}]}]
END
  TROOP_PREFIX=$HOME/balancer TROOP_DATABASE=off TROOP_DECLARATIVE_CONFIG=$PWD/balancer.yml TROOP_PROXY_LISTEN=127.0.0.1:8000 \
    TROOP_ADMIN_LISTEN=off TROOP_ADMIN_GUI_LISTEN=off TROOP_STATUS_LISTEN=off troop start > balancer.log 2>&1 &
  wait_for_ports 8000
}

# The company's realm, and a hosted server with a realm of its own. The browser keeps cookies by host, so the hosts differ.
start_company_and_tracker() {
  python3 "$PROJECT/tests/how_to/keycloak/realms.py" alice
  export ISSUER=http://localhost:8080/realms/staff CLIENT_SECRET=staff-secret
  export TRACKER_URL=http://127.0.0.1:8090/mcp TRACKER_ISSUER=http://127.0.0.1:8080/realms/vendor TRACKER_SECRET=vendor-secret
  "$TOOLS/stock/mcp/python/bin/python" "$PROJECT/tests/stock/mcp/programs/tracker.py" 8090 "$TRACKER_ISSUER" > tracker.log 2>&1 &
  wait_for_ports 8090
}

wait_for_routes() {
  local node
  for node in 0 1 2; do wait_for curl --fail "localhost:8${node}10/.well-known/oauth-protected-resource/mcp"; done
}

browse_as() { python3 "$users" browse "$@"; }
connect_as() { python3 "$users" connect "$@"; }
is_sent_to_login() { python3 "$users" is-sent-to-login "$@"; }
roles_in_console() { python3 "$users" roles-in-console "$@"; }
refresh_as() { python3 "$users" refresh "$1"; }
check_rotation() { python3 "$users" check-rotation; }

# Stands for a night. The pause also outlasts the 30 s for which nodes rely on Keycloak's last response.
outlast_idle_limit() {
  keycloak /demo -X PUT --json '{"ssoSessionIdleTimeout": 20}'
  refresh_as bob | grep -x refreshed
  sleep 45
  is_sent_to_login bob "$GATEWAY/app/status"
  refresh_as bob | grep -x refreshed
  keycloak /demo -X PUT --json '{"ssoSessionIdleTimeout": 1800}'
}

# expect_tools CLIENT TOOL...
expect_tools() { python3 "$users" "tools-in-$1" | diff - <(echo "${*:2}"); }

open_stream_as() {
  python3 "$users" listen "$1" > stream.log 2>&1 &
  stream=$!
  wait_for grep -q . stream.log
  grep -x 'the stream is open' stream.log
}

wait_for_end_of_stream() { wait "$stream"; }

# never_mentions TEXT TOKEN
never_mentions() {
  local printed
  printed=$(troop alerts --json --token "$2" && troop requests --json --token "$2" && troop changes --json --token "$2" &&
    troop config dump --token "$2")
  [[ $printed != *"$1"* ]]
}
