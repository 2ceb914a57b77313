#!/bin/sh
# Starts a node of docker-compose.cluster.yml. All nodes share a volume. Each uses the first directory in it that no other
# node is using, and the first node creates the secrets that they share.
set -eu
umask 077
cd "$XDG_DATA_HOME/troop"
exec 8> secret.lock
flock 8
create_secret() {
    [ ! -s "$1" ] || return 0
    od -An -N32 -tx1 /dev/urandom | tr -d ' \n' > "$1.new"
    mv "$1.new" "$1"
}
create_secret secret
create_secret admin-token
export TROOP_CLUSTER_SECRET="$PWD/secret" TROOP_PASSWORD_FILE="$PWD/admin-token"

# Followers only get a token, in a volume of its own. It doesn't let them join the cluster or pose as a member.
if [ -n "${FOLLOWER_TOKEN_FILE-}" ]; then
    create_secret follower-secret
    export TROOP_CLUSTER_FOLLOWER_SECRET="$PWD/follower-secret"
    troop cluster token > "$FOLLOWER_TOKEN_FILE.new"
    mv "$FOLLOWER_TOKEN_FILE.new" "$FOLLOWER_TOKEN_FILE"
fi
exec 8>&-

number=1
# The lock is held until the node stops, because it inherits the file.
until exec 9> "node-$number.lock" && flock --nonblock 9; do
    number=$((number + 1))
done
export TROOP_PREFIX="$PWD/node-$number" TROOP_NODE_NAME="node-$number"
# Other commands in the container find the node through this link.
ln -sfn "$TROOP_PREFIX" "${TMPDIR:-/tmp}/node"

# The Admin API only listens in the network that publishes its port.
if [ -z "${TROOP_ADMIN_LISTEN-}" ]; then
    address=$(hostname -I | tr ' ' '\n' | grep "^$ADMIN_NETWORK")
    export TROOP_ADMIN_LISTEN="$address:8001"
fi
exec troop start
