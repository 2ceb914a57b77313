#!/usr/bin/env bash
# The commands and snippets of the guide, as they are written there. After each, checks what a
# client or another server sees.
#
# Run by tests/guide/mod.rs in a network namespace of its own, where the guide's ports are free and
# its host names lead to local servers. Arguments: the program, and a directory for files.
#
# Other tests run the parts that need containers or a second database: tests/compose (Docker Compose),
# tests/helm (Helm and the names in kubectl commands) and tests/node/postgres.rs (Database HA).
set -Eeuo pipefail
troop=$1 directory=$2 here=$(dirname "$(realpath "$0")")
project=$here/../..
cd "$directory"
mkdir bin; ln -s "$troop" bin/kong; PATH=$directory/bin:$PATH

fail() { echo "FAIL: $*" >&2; exit 1; }
trap 'echo "FAIL: line $LINENO: $BASH_COMMAND" >&2' ERR

# expect NAME WANTED GOT
expect() { [ "$2" = "$3" ] || fail "$1: wanted '$2', got '$3'"; echo "ok: $1"; }
# contains NAME PART TEXT
contains() { case "$3" in *"$2"*) echo "ok: $1" ;; *) fail "$1: wanted '$2' in: $3" ;; esac; }
# until_true NAME COMMAND...: waits for a condition
until_true() {
  local name=$1; shift
  for _ in $(seq 200); do if "$@" > /dev/null 2>&1; then echo "ok: $name"; return 0; fi; sleep 0.15; done
  fail "$name did not come about"
}
# Requests to the Admin API must succeed.
curl() {
  case "$*" in
    *localhost:8001*) command curl -sS --fail-with-body "$@" ;;
    *) command curl -sS "$@" ;;
  esac
}
status() { curl -o /dev/null -w '%{http_code}\n' "$@"; }
# POST /message, with more options for curl
message() { curl http://localhost:8000/message -d '{"query":"Hello"}' "$@"; }
remove_plugins() {
  for id in $(curl http://localhost:8001/plugins | jq -r '.data[].id'); do
    curl -X DELETE "http://localhost:8001/plugins/$id"
  done
}
# received PORT PATTERN: whether the collector has it
received() { grep -aqE "$2" "received-$1"; }
# Limits count per minute, so a test must not begin at the end of one.
young_minute() { local left=$((60 - 10#$(date +%S))); [ "$left" -gt 20 ] || sleep "$left"; }
# start_node SETTING...: starts a node in place of the last one
start_node() {
  stop_node
  # other addresses with this port belong to the services
  env "$@" KONG_PREFIX="$directory/prefix" KONG_PROXY_LISTEN=127.0.0.1:8000 "$troop" start >> troop.log 2>&1 & node=$!
  until_true "the node responds" curl http://localhost:8001/status
}
stop_node() { [ -z "$node" ] || { kill "$node"; wait "$node" || true; }; node=; }

ip link set lo up
cat > hosts <<'EOF'
127.0.0.1 localhost redis kong
127.0.0.2 mcp-server-langgraph langgraph-1
127.0.0.3 langgraph-2
127.0.0.4 langgraph-3 correct-host
127.0.0.5 langgraph-v1
127.0.0.6 langgraph-v2
127.0.0.7 logstash datadog-agent zipkin jaeger
127.0.0.8 kong-database
EOF
mount --bind hosts /etc/hosts
python3 "$here/servers.py" & servers=$!
redis-server --bind 127.0.0.1 --port 6379 --save '' > redis.log & redis=$!
initdb --no-sync --username=kong --auth=trust -D database > postgres.log
postgres -D database -h kong-database -c fsync=off -c unix_socket_directories= >> postgres.log 2>&1 & postgres=$!

## prometheus.yml. Prometheus takes seconds to start, so it does that here.
cat > prometheus.yml << 'EOF'
scrape_configs:
  - job_name: 'kong'
    static_configs:
      - targets: ['kong:8001']
    metrics_path: /metrics
EOF
# Troop's own job and alerts
sed '1,/^scrape_configs:/d' "$project/config/prometheus.yml" >> prometheus.yml
cat >> prometheus.yml << EOF
rule_files: ["$project/config/alerts.yml"]
global: {scrape_interval: 1s, evaluation_interval: 1s}
EOF
prometheus --config.file prometheus.yml --storage.tsdb.path metrics > prometheus.log 2>&1 & prometheus=$!

node= replicas=()
finish() {
  kill $node "${replicas[@]}" $servers $redis $postgres $prometheus 2> /dev/null || true
  KONG_PREFIX=$directory/instance kong stop > /dev/null 2>&1 || true
  wait
}
trap finish EXIT
until_true "the database exists" createdb -h kong-database -U kong kong

## Quick start: the environment of the Compose file
environment=(
  KONG_DATABASE=postgres
  KONG_PG_HOST=kong-database
  KONG_PG_USER=kong
  KONG_PG_PASSWORD=kongpass
  KONG_PROXY_ACCESS_LOG=/dev/stdout
  KONG_ADMIN_ACCESS_LOG=/dev/stdout
  KONG_PROXY_ERROR_LOG=/dev/stderr
  KONG_ADMIN_ERROR_LOG=/dev/stderr
  KONG_ADMIN_LISTEN=0.0.0.0:8001
  KONG_ADMIN_GUI_URL=http://localhost:8002
)

## Kong not starting: the log names each of the common issues
# start_error SETTING...: the log of a start that fails
start_error() {
  env "${environment[@]}" KONG_PREFIX="$directory/failing" KONG_PROXY_LISTEN=127.0.0.1:8000 "$@" \
    timeout 60 "$troop" start 2>&1 || true
}
contains "database connection failed" "kong-database:5433" "$(start_error KONG_PG_PORT=5433)"
contains "migrations not run" "migrations bootstrap" "$(start_error)"

## Cloud (AWS): the user data
(
  export KONG_PREFIX=$directory/instance KONG_PROXY_LISTEN=127.0.0.1:8000
  export KONG_DATABASE=postgres
  export KONG_PG_HOST=kong-database
  export KONG_PG_USER=kong
  export KONG_PG_PASSWORD=kongpass
  kong migrations bootstrap
  kong start
  expect "the gateway runs when the script ends" 404 "$(status http://localhost:8000/)"
  contains "port conflicts" "127.0.0.1:8000 (proxy_listen): Address already in use" "$(start_error)"
  kong stop
)

## Docker Compose
env "${environment[@]}" KONG_PREFIX="$directory/prefix" kong migrations bootstrap
start_node "${environment[@]}"
until_true "the service responds" command curl -sf http://mcp-server-langgraph:8000/health
contains "the welcome" "200 OK" "$(curl -i http://localhost:8001/)"
contains "the GUI" "<title>" "$(curl --compressed http://localhost:8002)"
contains "the GUI from outside the container" '"unprotected":true' "$(curl --interface 127.0.0.9 http://localhost:8002/session)"

## Add MCP Server as a service
curl -X POST http://localhost:8001/services \
  --data name=mcp-server-langgraph \
  --data url=http://mcp-server-langgraph:8000

## Create route for /message endpoint
curl -X POST http://localhost:8001/services/mcp-server-langgraph/routes \
  --data paths[]=/message \
  --data methods[]=POST

## Create route for /auth
curl -X POST http://localhost:8001/services/mcp-server-langgraph/routes \
  --data paths[]=/auth \
  --data methods[]=POST

expect "a request is proxied" 200 "$(message -o /dev/null -w '%{http_code}')"
expect "another method isn't" 404 "$(status http://localhost:8000/message)"

## Enable JWT plugin
curl -X POST http://localhost:8001/services/mcp-server-langgraph/plugins \
  --data name=jwt \
  --data config.claims_to_verify=exp \
  --data config.key_claim_name=kid \
  --data config.secret_is_base64=false

## Create consumer
curl -X POST http://localhost:8001/consumers \
  --data username=api-client

## Add JWT credentials
curl -X POST http://localhost:8001/consumers/api-client/jwt \
  --data key=my-key-id \
  --data algorithm=HS256 \
  --data secret=my-secret-key

## Test
TOKEN=$(echo -n '{"kid":"my-key-id","alg":"HS256","typ":"JWT"}' | base64 -w0).$(echo -n '{"iss":"api-client","exp":9999999999}' | base64 -w0)
SIGNATURE=$(echo -n "$TOKEN" | openssl dgst -sha256 -hmac "my-secret-key" -binary | base64 -w0)

curl http://localhost:8000/message \
  -H "Authorization: Bearer ${TOKEN}.${SIGNATURE}" \
  -d '{"query":"Hello"}' > response
contains "the token is accepted" '"x-consumer-username": "api-client"' "$(cat response)"
expect "no token" 401 "$(message -o /dev/null -w '%{http_code}')"
expect "another signature" 401 "$(status http://localhost:8000/message -H "Authorization: Bearer ${TOKEN}.AAAA" -d '{}')"

## Per-consumer rate limiting
curl -X POST http://localhost:8001/plugins \
  --data name=rate-limiting-advanced \
  --data config.limit[]=100 \
  --data config.window_size[]=60 \
  --data config.identifier=consumer \
  --data config.sync_rate=-1 \
  --data config.namespace=rate-limit \
  --data config.strategy=redis \
  --data config.redis.host=redis
young_minute
for i in {1..101}; do
  status http://localhost:8000/message -H "Authorization: Bearer ${TOKEN}.${SIGNATURE}" -d '{}'
done | uniq -c | xargs > limited
expect "a consumer's request 101 is rejected" "100 200 1 429" "$(cat limited)"
remove_plugins

## Global rate limiting
curl -X POST http://localhost:8001/plugins \
  --data name=rate-limiting \
  --data config.minute=100 \
  --data config.hour=5000 \
  --data config.policy=redis \
  --data config.redis.host=redis \
  --data config.redis.port=6379

## Rate limit not working: check plugin enabled, check Redis connection, test rate limit
curl http://localhost:8001/plugins | jq '.data[] | select(.name=="rate-limiting")' > plugin
contains "the plugin is enabled" '"policy": "redis"' "$(cat plugin)"
expect "Redis responds" PONG "$(redis-cli -h redis ping)"
young_minute
for i in {1..110}; do
  curl -i http://localhost:8000/message -d '{"query":"test"}'
done | tr -d '\r' | grep -aoE 'HTTP/1.1 [0-9]+' | uniq -c | xargs > limited
expect "the global limit" "100 HTTP/1.1 200 10 HTTP/1.1 429" "$(cat limited)"
contains "it is counted in Redis" ratelimit: "$(redis-cli keys '*')"
remove_plugins

## Enable CORS
curl -X POST http://localhost:8001/services/mcp-server-langgraph/plugins \
  --data name=cors \
  --data config.origins=https://yourdomain.com \
  --data config.methods=GET,POST,PUT,DELETE \
  --data config.headers=Accept,Authorization,Content-Type \
  --data config.exposed_headers=X-Auth-Token \
  --data config.credentials=true \
  --data config.max_age=3600
message -i -H 'Origin: https://yourdomain.com' > response
contains "the site is allowed" "Access-Control-Allow-Origin: https://yourdomain.com" "$(cat response)"
contains "it sees the header" "Access-Control-Expose-Headers: X-Auth-Token" "$(cat response)"
expect "a preflight" 200 "$(status -X OPTIONS -H 'Origin: https://yourdomain.com' -H 'Access-Control-Request-Method: POST' http://localhost:8000/message)"
curl http://localhost:8001/plugins > response
contains "a list with commas" '"methods":["GET","POST","PUT","DELETE"]' "$(cat response)"
remove_plugins

## Enable proxy cache
curl -X POST http://localhost:8001/services/mcp-server-langgraph/plugins \
  --data name=proxy-cache \
  --data config.response_code[]=200 \
  --data config.response_code[]=301 \
  --data config.response_code[]=404 \
  --data config.request_method[]=GET \
  --data config.content_type[]=application/json \
  --data config.cache_ttl=300 \
  --data config.strategy=redis \
  --data config.redis.host=redis \
  --data config.vary_headers[]=Authorization
curl -X POST http://localhost:8001/services/mcp-server-langgraph/routes \
  --data paths[]=/health --data methods[]=GET
cached() { curl -i http://localhost:8000/health "$@" | grep -q 'X-Cache-Status: Hit'; }
contains "the first response is new" "X-Cache-Status: Miss" "$(curl -i http://localhost:8000/health)"
until_true "the next one is cached" cached
if cached -H 'Authorization: other'; then fail "the header makes no difference"; fi
remove_plugins

## Add/modify request headers
curl -X POST http://localhost:8001/services/mcp-server-langgraph/plugins \
  --data name=request-transformer \
  --data config.add.headers[]=X-API-Version:2.0 \
  --data config.add.headers[]=X-Gateway:Kong \
  --data config.remove.headers[]=X-Sensitive-Header
message -H 'X-Sensitive-Header: 1' > response
contains "a header is added" '"x-api-version": "2.0", "x-gateway": "Kong"' "$(cat response)"
expect "a header is removed" 0 "$(grep -c x-sensitive-header response || true)"

## Transform request body
curl -X POST http://localhost:8001/services/mcp-server-langgraph/plugins \
  --data name=request-transformer-advanced \
  --data config.add.body[]=source:kong-gateway
message -H 'Content-Type: application/json' | jq -r .body > response
expect "a field is added" kong-gateway "$(jq -r .source response)"
remove_plugins

## HTTP log
curl -X POST http://localhost:8001/plugins \
  --data name=http-log \
  --data config.http_endpoint=http://logstash:8080/logs \
  --data config.method=POST \
  --data config.timeout=1000 \
  --data config.keepalive=60000

## File log
rm -f /tmp/kong.log
curl -X POST http://localhost:8001/plugins \
  --data name=file-log \
  --data config.path=/tmp/kong.log

## Datadog
curl -X POST http://localhost:8001/plugins \
  --data name=datadog \
  --data config.host=datadog-agent \
  --data config.port=8125 \
  --data config.metrics[]=request_count \
  --data config.metrics[]=latency \
  --data config.metrics[]=request_size \
  --data config.metrics[]=response_size

## Enable Zipkin tracing
curl -X POST http://localhost:8001/plugins \
  --data name=zipkin \
  --data config.http_endpoint=http://zipkin:9411/api/v2/spans \
  --data config.sample_ratio=1.0

## Or Jaeger
curl -X POST http://localhost:8001/plugins \
  --data name=opentelemetry \
  --data config.endpoint=http://jaeger:4318/v1/traces \
  --data config.resource_attributes.service.name=kong-gateway

message > /dev/null
until_true "a record at the log server" received 8080 '^POST /logs \{.*"status":200'
until_true "a record in the file" grep -q '"client_ip":"127.0.0.1"' /tmp/kong.log
for metric in request.count latency request.size response.size; do
  until_true "$metric at the Datadog agent" received 8125 "^kong.$metric:[0-9]+.*#name:mcp-server-langgraph"
done
until_true "a span at Zipkin" received 9411 '^POST /api/v2/spans .*"name":"POST"'
for text in 'POST /v1/traces' kong-gateway kong.balancer; do
  until_true "$text at Jaeger" received 4318 "$text"
done
rm /tmp/kong.log
remove_plugins

## Enable circuit breaker
curl -X POST http://localhost:8001/services/mcp-server-langgraph/plugins \
  --data name=circuit-breaker \
  --data config.error_threshold=50 \
  --data config.error_threshold_percentage=0.5 \
  --data config.minimum_request=10 \
  --data config.window_size=60 \
  --data config.half_open_requests=5 \
  --data config.retry_after=30
for i in {1..10}; do message -H 'X-Status: 500' > /dev/null; done
is_open() { message -i -H 'X-Status: 500' | grep -q '^HTTP/1.1 503'; }
until_true "the circuit opens" is_open
contains "clients know when to return" "Retry-After: " "$(message -i)"
remove_plugins

## JSON Schema validation
curl -X POST http://localhost:8001/services/mcp-server-langgraph/plugins \
  --data name=request-validator \
  --data config.version=draft4 \
  --data config.body_schema='{"type":"object","properties":{"query":{"type":"string","minLength":1,"maxLength":10000}},"required":["query"]}'
json=(-H 'Content-Type: application/json' http://localhost:8000/message)
expect "a valid body" 200 "$(status "${json[@]}" -d '{"query":"Hello"}')"
expect "a charset" 200 "$(status -H 'Content-Type: application/json; charset=utf-8' http://localhost:8000/message -d '{"query":"Hello"}')"
expect "an invalid body" 400 "$(status "${json[@]}" -d '{"query":""}')"
remove_plugins

## Enable Prometheus plugin
curl -X POST http://localhost:8001/plugins \
  --data name=prometheus
message > /dev/null
## Scrape metrics
metric() { curl http://localhost:8001/metrics | grep -E "$1"; }
until_true "requests are counted" metric '^kong_http_requests_total\{service="mcp-server-langgraph",route="[^"]+",code="200"'
until_true "latency" metric '^kong_latency_ms\{type="request",service="mcp-server-langgraph"\} [0-9]'
until_true "bandwidth" metric '^kong_bandwidth_bytes\{type="ingress",service="mcp-server-langgraph"'

## Grafana dashboard
query() { curl --fail-with-body http://localhost:9090/api/v1/query --data-urlencode "query=$1"; }
# shows JOB QUERY: whether the job has a value above 0 while there are requests
shows() {
  message; message -H 'X-Status: 500'
  query "$2 > 0" | jq -e --arg job "$1" 'any(.data.result[]; .metric.job == $job)'
}
until_true "Prometheus scrapes the Admin API" shows kong up
until_true "Request Rate" shows kong 'rate(kong_http_requests_total[5m])'
until_true "Latency p95" shows kong 'histogram_quantile(0.95, kong_latency_ms_bucket)'
until_true "the mean latency" shows kong '1 + kong_latency_ms{type="request",service="mcp-server-langgraph"}'
until_true "Error Rate" shows kong 'rate(kong_http_requests_total{code=~"5.."}[5m])'

# Troop's own dashboard and alerts
until_true "errors raise an alert" shows troop 'ALERTS{alertname="TroopServerErrors",service="mcp-server-langgraph"}'
expect "all alerts can be evaluated" "" "$(curl http://localhost:9090/api/v1/rules | jq -r '.data.groups[].rules[].lastError // empty')"
jq -r '.. | .expr? // empty' "$project/config/grafana/troop.json" | sed -E 's/\$instance/.*/g; s/\$__rate_interval/5m/g; s/\$(cluster|namespace|gateway)//g' > queries
while read -r expression; do
  query "$expression" > response || fail "$expression: $(cat response)"
done < queries
remove_plugins

## Whitelist IPs
curl -X POST http://localhost:8001/services/mcp-server-langgraph/plugins \
  --data name=ip-restriction \
  --data config.allow[]=10.0.0.0/8 \
  --data config.allow[]=172.16.0.0/12 \
  --data config.allow[]=192.168.1.100
expect "another address" 403 "$(status http://localhost:8000/message -d '{}')"
remove_plugins

## Blacklist IPs
curl -X POST http://localhost:8001/services/mcp-server-langgraph/plugins \
  --data name=ip-restriction \
  --data config.deny[]=1.2.3.4
expect "an address that isn't denied" 200 "$(status http://localhost:8000/message -d '{}')"

## Enable bot detection
curl -X POST http://localhost:8001/plugins \
  --data name=bot-detection \
  --data config.allow[]=googlebot \
  --data config.allow[]=bingbot \
  --data config.deny[]=malicious-bot
expect "a malicious bot" 403 "$(status -A 'malicious-bot/1' http://localhost:8000/message -d '{}')"
expect "a search engine" 200 "$(status -A 'Mozilla/5.0 (compatible; Googlebot/2.1; +http://www.google.com/bot.html)' http://localhost:8000/message -d '{}')"

## Limit request body size
curl -X POST http://localhost:8001/services/mcp-server-langgraph/plugins \
  --data name=request-size-limiting \
  --data config.allowed_payload_size=10  # MB
head -c 10500000 /dev/zero > large
expect "a body over 10 MB" 413 "$(status -H 'Expect:' --data-binary @large http://localhost:8000/message)"
expect "one that is announced" 417 "$(status --data-binary @large http://localhost:8000/message)"
remove_plugins

## 502 Bad Gateway
contains "check service" '"mcp-server-langgraph"' "$(curl http://localhost:8001/services/mcp-server-langgraph)"
contains "test upstream directly" "/health" "$(curl http://mcp-server-langgraph:8000/health)"
curl -X PATCH http://localhost:8001/services/mcp-server-langgraph \
  --data url=http://correct-host:8000
contains "the new URL" '"at": "127.0.0.4"' "$(message)"

## Re-run migrations
env "${environment[@]}" KONG_PREFIX="$directory/prefix" kong migrations bootstrap
contains "the configuration is kept" '"correct-host"' "$(curl http://localhost:8001/services/mcp-server-langgraph)"

## High availability: three replicas with the same database, and a rolling update
# start_replica NUMBER: starts it on its own address, with an empty disk, and waits for its probe
start_replica() {
  local address=127.0.2.$1
  env "${environment[@]}" KONG_PREFIX="$(mktemp -d -p "$directory")" KONG_PROXY_LISTEN="$address:8000" \
    KONG_ADMIN_LISTEN="$address:8001" KONG_ADMIN_GUI_LISTEN=off KONG_STATUS_LISTEN=off \
    "$troop" start >> troop.log 2>&1 & replicas[$1]=$!
  until_true "replica $1 is ready" curl --fail "http://$address:8001/status"
}
stop_replica() { kill "${replicas[$1]}"; wait "${replicas[$1]}"; unset "replicas[$1]"; }
# serves NUMBER ADDRESS: whether the replica proxies to this server
serves() { curl "http://127.0.2.$1:8000/message" -d '{}' | grep -q "\"at\": \"$2\""; }
stop_node
for replica in 1 2 3; do start_replica $replica; done
curl --fail -X PATCH http://127.0.2.1:8001/services/mcp-server-langgraph --data url=http://langgraph-2:8000
for replica in 1 2 3; do until_true "replica $replica has the change" serves $replica 127.0.0.3; done
for old in 1 2 3; do
  start_replica $((old + 3))
  stop_replica $old
  for replica in "${!replicas[@]}"; do serves "$replica" 127.0.0.3 || fail "replica $replica fails during the update"; done
done
for replica in "${!replicas[@]}"; do stop_replica "$replica"; done
start_node "${environment[@]}"

## Using decK (declarative config)
# Neither Debian nor conda-forge has decK, so `troop config sync` takes its place, unless DECK names the program.
# The calls that a real decK has made are replayed from tests/golden/deck-calls.json.
deck() {
  if [ -n "${DECK-}" ]; then command "$DECK" "$@"; else "$troop" config sync "$3" -p "$directory/prefix"; fi
}
export DECK_ANALYTICS=off
cat > kong.yaml << 'EOF'
_format_version: "3.0"

services:
- name: mcp-server-langgraph
  url: http://mcp-server-langgraph:8000
  protocol: http
  retries: 3
  connect_timeout: 60000
  write_timeout: 60000
  read_timeout: 60000
EOF
deck sync -s kong.yaml
expect "the service is that of the file" 3 "$(curl http://localhost:8001/services/mcp-server-langgraph | jq .retries)"
expect "routes that aren't in it are deleted" 404 "$(message -o /dev/null -w '%{http_code}')"
cat > routes.yaml << 'EOF'
  routes:
  - name: message
    paths:
    - /message
    methods:
    - POST
    strip_path: false

  - name: auth
    paths:
    - /auth
    methods:
    - POST
    strip_path: false

  - name: health
    paths:
    - /health
    methods:
    - GET
    strip_path: false
EOF
cat routes.yaml >> kong.yaml
deck sync -s kong.yaml
expect "the routes of the file" "auth health message" "$(curl http://localhost:8001/routes | jq -r '.data[].name' | sort | xargs)"
contains "they are in effect" '"path": "/message"' "$(message)"

# decK only reads the last of two lists with the same key. Troop reads both.
cat >> kong.yaml << 'EOF'
plugins:
- name: rate-limiting
  config:
    minute: 100
    hour: 5000
    policy: redis
    redis:
      host: redis
      port: 6379
EOF
cat >> kong.yaml << 'EOF'
plugins:
- name: cors
  config:
    origins:
    - https://yourdomain.com
    methods:
    - GET
    - POST
    credentials: true
    max_age: 3600
EOF
# with_file: starts a node whose configuration is kong.yaml
with_file() { start_node KONG_DATABASE=off KONG_DECLARATIVE_CONFIG="$directory/kong.yaml" KONG_ADMIN_LISTEN=0.0.0.0:8001; }
# both limits apply to all services, so they have the same counters
redis-cli flushall
with_file
message -i -H 'Origin: https://yourdomain.com' > response
contains "the path is kept" '"path": "/message"' "$(cat response)"
# actix-web only writes a capital letter at the start of each word.
[ "${TROOP_PROXY_WORKERS-}" = actix-web ] && name=X-Ratelimit-Limit-Minute || name=X-RateLimit-Limit-Minute
contains "rate-limiting applies" "$name: 100" "$(cat response)"
contains "so does cors" "Access-Control-Allow-Origin: https://yourdomain.com" "$(cat response)"

## Load balancing
cat > kong.yaml << 'EOF'
_format_version: "3.0"
upstreams:
- name: langgraph-upstream
  algorithm: round-robin
  slots: 100
  healthchecks:
    active:
      healthy:
        interval: 5
        successes: 2
      unhealthy:
        interval: 5
        http_failures: 3
        timeouts: 3
      http_path: /health
      timeout: 1
      concurrency: 10
    passive:
      healthy:
        successes: 2
      unhealthy:
        http_failures: 3

  targets:
  - target: langgraph-1:8000
    weight: 100
  - target: langgraph-2:8000
    weight: 100
  - target: langgraph-3:8000
    weight: 100

services:
- name: mcp-server-langgraph
  host: langgraph-upstream
  protocol: http
EOF
cat routes.yaml >> kong.yaml
with_file
for i in {1..9}; do message | jq -r .at; done | sort | uniq -c | awk '{print $1}' | xargs > shares
expect "three targets take turns" "3 3 3" "$(cat shares)"
contains "check upstream health" '"health":"HEALTHY"' "$(curl http://localhost:8001/upstreams/langgraph-upstream/health)"

## Canary deployment
cat > kong.yaml << 'EOF'
_format_version: "3.0"
services:
- name: langgraph-stable
  url: http://langgraph-v1:8000
  routes:
  - name: stable-route
    paths:
    - /message
    plugins:
    - name: request-termination
      enabled: false  # Allow through

- name: langgraph-canary
  url: http://langgraph-v2:8000
  routes:
  - name: canary-route
    paths:
    - /message
    plugins:
    - name: canary
      config:
        start: 0.1  # 10% traffic to canary
        duration: 3600  # Ramp up over 1 hour
        steps: 10
EOF
with_file
# each address is another client
for i in {1..250}; do message --interface "127.0.1.$i" | jq -r .at; done > servers
canary=$(grep -c 127.0.0.6 servers)
[ "$canary" -ge 10 ] && [ "$canary" -le 45 ] || fail "$canary of 250 clients get the canary"
stop_node
echo "all of the guide's commands work"
