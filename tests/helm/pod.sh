#!/bin/sh
# Runs the gateway as in a pod: in a network of its own, as another user, with read-only files except for its volumes.
# Prints the log once the probe has the expected status. Needs new namespaces: unshare --map-root-user --net --mount.
# usage: pod.sh FOLDER_OF_PROGRAM FOLDER_OF_VOLUMES USER PROBE STATUS NAME=VALUE... COMMAND...
set -eu
programs=$1 volumes=$2 user=$3 probe=$4 status=$5
shift 5
ip link set lo up
mount --bind "$programs" /srv
mount --bind "$volumes" /mnt
echo '127.0.0.1 kong-kong-nodes kong-0.kong-kong-nodes kong-kong-members' > /mnt/hosts
mount --bind /mnt/hosts /etc/hosts
mount -o remount,bind,ro /
unshare --map-user="$user" --map-group="$user" env -i PATH=/srv:/usr/bin:/bin "$@" > /mnt/log 2>&1 &
gateway=$!
trap 'kill -KILL $gateway' EXIT
tries=0
until [ "$(curl -s -o /dev/null -w '%{http_code}' "http://127.0.0.1:8100$probe")" = "$status" ]; do
    tries=$((tries + 1))
    if [ $tries = 600 ] || ! kill -0 $gateway 2> /dev/null; then
        echo "$probe does not return $status" >&2
        cat /mnt/log >&2
        exit 1
    fi
    sleep 0.1
done
cat /mnt/log
