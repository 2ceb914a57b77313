#!/usr/bin/env bash
# Runs an empty Keycloak on port 8080, with the user and password `admin`. It needs a network of its own.
set -euo pipefail

# Java must be able to resolve the host's name, and each run needs an empty database in Keycloak's own folder.
[ "${1-}" = isolated ] || exec unshare --mount --uts "$0" isolated
hostname localhost
mkdir -p "$TOOLS/keycloak/server/data"
mount -t tmpfs none "$TOOLS/keycloak/server/data"

export JAVA_HOME=$TOOLS/keycloak/java/lib/jvm JAVA_OPTS_APPEND=-XX:TieredStopAtLevel=1
export KC_BOOTSTRAP_ADMIN_USERNAME=admin KC_BOOTSTRAP_ADMIN_PASSWORD=admin
exec "$TOOLS/keycloak/server/bin/kc.sh" start --optimized --cache local --hostname-strict false \
    --http-enabled true --http-host 127.0.0.1
