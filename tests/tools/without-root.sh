#!/bin/sh
# Runs a server that refuses to run as root, such as PostgreSQL. For root, it runs in a user namespace in
# which root is `nobody`, so no user has to be created, and it can read the files of the test that starts it.
[ "$(id -u)" != 0 ] || exec unshare --user --map-user=65534 --map-group=65534 "$@"
exec "$@"
