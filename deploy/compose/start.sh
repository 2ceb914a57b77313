#!/bin/sh
# Starts a node of docker-compose.cluster.yml. All nodes share a volume. Each uses the first directory in it that no other
# node is using, and the first node creates the secret that they share.
set -eu
umask 077
cd "$XDG_DATA_HOME/troop"
exec 8> secret.lock
flock 8
if ! [ -s secret ]; then
    od -An -N32 -tx1 /dev/urandom | tr -d ' \n' > secret.new
    mv secret.new secret
fi
exec 8>&-

number=1
# The lock is held until the node stops, because it inherits the file.
until exec 9> "node-$number.lock" && flock --nonblock 9; do
    number=$((number + 1))
done
export TROOP_PREFIX="$PWD/node-$number" TROOP_NODE_NAME="node-$number" TROOP_CLUSTER_SECRET="$PWD/secret"
# Other commands in the container find the node through this link.
ln -sfn "$TROOP_PREFIX" "${TMPDIR:-/tmp}/node"

# Without users, the Admin API needs no token. So it only listens in the network that publishes its port.
if [ -z "${TROOP_ADMIN_LISTEN-}" ]; then
    address=$(hostname -I | tr ' ' '\n' | grep "^$ADMIN_NETWORK")
    export TROOP_ADMIN_LISTEN="$address:8001"
fi
exec troop start
