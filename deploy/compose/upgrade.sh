#!/bin/sh
# Replaces the nodes of docker-compose.cluster.yml one at a time, after their image or settings have changed.
# Arguments are options of `docker compose`, such as `-f docker-compose.cluster.yml`.
# With SERVICE=follower, it replaces the followers instead.
set -eu
service=${SERVICE:-troop}
nodes=$(docker compose "$@" ps --quiet "$service")
count=$(echo "$nodes" | wc -w)
if [ "$count" -lt 2 ]; then
    echo "found $count running nodes, but one has to serve requests while another is replaced: add nodes with --scale $service=3" >&2
    exit 1
fi
for node in $nodes; do
    docker exec "$node" troop drain
    # The load balancer checks nodes once a second.
    sleep 3
    docker stop "$node"
    docker rm "$node"
    # A new member continues with the data of the old one. If the new node doesn't become ready, the remaining nodes stay as they are.
    docker compose "$@" up --detach --no-recreate --no-deps --scale "$service=$count" --wait --wait-timeout 120 "$service"
    # Until the load balancer has found it.
    sleep 3
done
