#!/usr/bin/env bash
# Builds the image with this program, starts the guide's Compose file and docker-compose.cluster.yml, and sends requests through them.
# Needs a Docker engine on this machine, and Compose 2.24.4 or later. Only the published ports differ: they are free ones of 127.0.0.1.
#   tests/compose/run.sh target/debug/troop
set -euo pipefail
program=$(realpath "$1")
cd "$(dirname "$0")/../.."

name=troop-test-$$
work=$(mktemp -d)
options=()
compose() { docker compose "${options[@]}" "$@"; }
down() { [ ${#options[@]} = 0 ] || compose down --volumes --timeout 1; options=(); }
finish() {
    [ $? = 0 ] || [ ${#options[@]} = 0 ] || compose logs --tail 40 >&2
    rm -rf "$work/running"
    wait
    down
    docker image rm "$name" "$name:first" > /dev/null || true
    rm -rf "$work"
}
trap finish EXIT
fail() { echo "$*" >&2; exit 1; }
token=
request() { curl --silent --show-error --fail-with-body --max-time 10 --header "Kong-Admin-Token: $token" "$@"; }
has_three_nodes() { [ "$(request "$admin/cluster/status" | grep -o '"alive":[a-z]*' | xargs)" = "alive:true alive:true alive:true" ]; }

BUILDKIT_PROGRESS=quiet ./release --image "$name" "$program"
docker tag "$name" "$name:first"
if [[ $(docker run --rm "$name" troop version 2>&1) == *GLIBC_* ]]; then
    echo "$program needs a newer C library than the image has: use a static one from ./release."
    exit 77
fi

tests/compose/as-kong.sh "$name"

echo "the guide's Compose file"
sed "s|kong/kong-gateway:3.5|$name|" tests/compose/guide.yml > "$work/guide.yml"
cat > "$work/ports.yml" <<END
services:
  kong: {ports: !override ["127.0.0.1::8000", "127.0.0.1::8443", "127.0.0.1::8001"]}
END
options=(--progress quiet --project-name "$name-guide" --file "$work/guide.yml" --file "$work/ports.yml")
# The other service is the reader's application.
compose up --detach --wait --wait-timeout 120 kong
admin=$(compose port kong 8001)
request "$admin/" | grep '"database":"postgres"' > /dev/null || fail "the node doesn't use PostgreSQL"
request "$admin/services" -d name=demo -d url=http://kong:8100/status > /dev/null
request "$admin/services/demo/routes" -d 'paths[]=/demo' > /dev/null
request "$(compose port kong 8000)/demo" | grep '"reachable":true' > /dev/null || fail "wrong response"
request --insecure "https://$(compose port kong 8443)/demo" > /dev/null
down

echo "the same file, on a database that Kong 3.5 has used"
options=(--progress quiet --project-name "$name-takeover" --file "$work/guide.yml" --file "$work/ports.yml")
compose up --detach --wait --wait-timeout 120 kong-database
sql() { compose exec -T kong-database psql --quiet --no-align --tuples-only --set ON_ERROR_STOP=1 --username kong "$@"; }
cat tests/node/kong_database/tables.sql tests/compose/kong-3.5.sql | sql
compose up --detach --wait --wait-timeout 120 kong
status_of() { curl --silent --max-time 10 --output /dev/null --write-out '%{http_code}' "$(compose port kong 8000)$1"; }
statuses=$(for query in "" "?apikey=secret" "?apikey=secret"; do status_of "/demo$query"; echo; done | xargs)
[ "$statuses" = "401 200 429" ] || fail "Kong's key and its last request of the year gave these statuses: $statuses"
sql --command "DELETE FROM keyauth_credentials" < /dev/null
deadline=$((SECONDS + 60))
until [ "$(status_of "/demo?apikey=secret")" = 401 ]; do
    [ "$SECONDS" -lt "$deadline" ] || fail "a key that Kong has revoked still works"
    sleep 0.2
done
down

echo "a read-only container, as in Kong's docker-kong"
echo '{_format_version: "3.0", services: [{url: "http://localhost:8100/status", routes: [{paths: [/demo]}]}]}' > "$work/kong.yaml"
echo unused > "$work/password"
chmod 755 "$work"
export IMAGE=$name
options=(--progress quiet --project-name "$name-read-only" --project-directory "$work" --file tests/compose/read-only.yml)
compose up --detach --wait --wait-timeout 120
request "$(compose port kong 8000)/demo" > /dev/null
down

echo "docker-compose.cluster.yml"
cat > "$work/ports.yml" <<END
services:
  troop: {image: $name, build: !reset null}
  follower: {image: $name}
  load-balancer: {ports: !override ["127.0.0.1::8000", "127.0.0.1::8443", "127.0.0.1::8001"]}
END
options=(--progress quiet --project-name "$name-cluster" --profile followers --file docker-compose.cluster.yml --file "$work/ports.yml")
compose up --detach --wait --wait-timeout 120 troop load-balancer whoami
admin=$(compose port load-balancer 8001) proxy=$(compose port load-balancer 8000)
token=$(compose exec -T troop cat /var/lib/troop/admin-token < /dev/null)
# Without waiting, as when the commands of docs/reference/cluster.md are pasted.
request "$admin/services" -d name=demo -d url=http://whoami > /dev/null
request "$admin/services/demo/routes" -d 'paths[]=/demo' > /dev/null
request "$proxy/demo" | grep '^Hostname' > /dev/null || fail "wrong response"
request --insecure "https://$(compose port load-balancer 8443)/demo" > /dev/null
for command in "cluster status" changes "config db_export /tmp/backup.yml"; do
    compose exec -T troop troop $command > /dev/null < /dev/null
done

echo "a rolling upgrade"
docker build --quiet --tag "$name" - <<< "FROM $name"$'\nLABEL upgraded=yes' > /dev/null
touch "$work/running"
for connection in close keep-alive; do
    while [ -e "$work/running" ]; do
        curl --silent --max-time 10 --rate 50/s --output /dev/null --write-out '%{http_code}\n' \
            --header "Connection: $connection" "$proxy/demo?[1-250]" || echo "curl: $?"
    done >> "$work/statuses" &
done
deploy/compose/upgrade.sh "${options[@]}" > /dev/null
rm "$work/running"
wait
after=$(compose ps --quiet troop)
[ "$(docker inspect --format '{{.Config.Labels.upgraded}}' $after | xargs)" = "yes yes yes" ] || fail "not all nodes were replaced"
[ "$(sort -u "$work/statuses")" = 200 ] || fail "requests failed: $(sort "$work/statuses" | uniq -c)"
has_three_nodes || fail "the cluster doesn't have three nodes"
echo "$(wc -l < "$work/statuses") requests, none failed"

echo "five nodes"
compose up --detach --wait --wait-timeout 120 --scale troop=5 --no-recreate troop
nodes=$(compose ps --quiet troop)
[ "$(wc -l <<< "$nodes")" = 5 ] || fail "there aren't five nodes"
for node in $nodes; do
    docker exec "$node" curl --silent --fail --haproxy-protocol 127.0.0.1:8000/demo > /dev/null || fail "$node doesn't serve the route"
done

echo "an exact limit after scaling down and upgrading"
compose up --detach --wait --wait-timeout 120 --scale troop=3 --no-recreate troop
deploy/compose/upgrade.sh "${options[@]}" > /dev/null
# Without cluster_seeds_complete, the two nodes would remain members for an hour, and keep their shares of the limit.
deadline=$((SECONDS + 60))
until has_three_nodes; do
    [ "$SECONDS" -lt "$deadline" ] || fail "the removed nodes are still members"
    sleep 1
done
request "$admin/services/demo/plugins" --header 'X-Cluster-Wait: all' \
    -d name=rate-limiting -d config.policy=cluster -d config.limit_by=service -d config.year=100 > /dev/null
statuses=$(curl --silent --max-time 10 --output /dev/null --write-out '%{http_code}\n' --header "Connection: close" "$proxy/demo?[1-150]" |
    sort | uniq -c | xargs)
[ "$statuses" = "100 200 50 429" ] || fail "a limit of 100 gave these counts and statuses: $statuses"

echo "followers"
compose up --detach --wait --wait-timeout 120 --scale follower=3 --no-recreate follower
request "$admin/plugins" -d name=post-function \
    --data-urlencode 'config.header_filter[]=kong.response.set_header("Node", kong.node.get_hostname())' > /dev/null
request "$admin/services" -d name=open -d url=http://whoami > /dev/null
request "$admin/services/open/routes" -d 'paths[]=/open' > /dev/null
# Counts the nodes that respond to 60 requests through the load balancer.
serving_nodes() {
    curl --silent --max-time 10 --output /dev/null --write-out '%{http_code} %header{node}\n' --header "Connection: close" "$proxy/open?[1-60]" |
        sort -u | grep -c '^200 .' || true
}
deadline=$((SECONDS + 60))
until [ "$(serving_nodes)" = 6 ]; do
    [ "$SECONDS" -lt "$deadline" ] || fail "requests don't reach three members and three followers"
    sleep 1
done
before=$(compose ps --quiet follower)
SERVICE=follower deploy/compose/upgrade.sh "${options[@]}" > /dev/null
[ "$(compose ps --quiet follower | grep -cvxF "$before")" = 3 ] || fail "not all followers were replaced"
