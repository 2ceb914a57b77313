#!/usr/bin/env bash
# Uses an image in the ways in which Dockerfiles and scripts use Kong's. It needs a Docker engine, but no network.
#   tests/compose/as-kong.sh IMAGE
set -euo pipefail
image=$1
name=troop-as-kong-$$
work=$(mktemp -d)

remove_container() { docker rm --force --volumes "$name" > /dev/null 2>&1 || true; }
finish() {
    local status=$?
    [ "$status" = 0 ] || docker logs --tail 20 "$name" >&2 || true
    remove_container
    docker image rm "$name" > /dev/null 2>&1 || true
    rm -rf "$work"
}
trap finish EXIT
fail() { echo "$*" >&2; exit 1; }

# Builds the image $name from the lines of a Dockerfile that follow FROM.
build() {
    printf '%s\n' "FROM $image" "$@" > "$work/Dockerfile"
    docker build --quiet --network none --tag "$name" "$work" > /dev/null
}

# Starts a container with these arguments of `docker run`, and waits until its gateway has the route of kong.yml.
serves() {
    remove_container
    docker run --detach --name "$name" --network none --env KONG_DATABASE=off "$@" > /dev/null

    local deadline=$((SECONDS + 60))
    until response=$(docker exec "$name" curl --silent --fail --include localhost:8000/hello); do
        [ "$(docker inspect --format '{{.State.Running}}' "$name")" = true ] || fail "the container has ended"
        [ "$SECONDS" -lt "$deadline" ] || fail "the route doesn't respond"
        sleep 0.2
    done
}

cat > "$work/kong.yml" <<END
_format_version: "3.0"
routes:
- paths: [/hello]
  plugins: [{name: request-termination, config: {status_code: 200}}]
END
chmod -R a+rX "$work"
mounted=(--volume "$work/kong.yml:/kong.yml:ro" --env KONG_DECLARATIVE_CONFIG=kong.yml)

echo "relative paths start at /"
serves "${mounted[@]}" "$image"
docker exec "$name" kong-health > /dev/null

echo "relative paths start at the data directory if the files are only there"
serves --volume "$work/kong.yml:/var/lib/troop/kong.yml:ro" --env TROOP_DECLARATIVE_CONFIG=kong.yml "$image"

echo "both entry points, and a stop by SIGQUIT"
for entry_point in /entrypoint.sh ./docker-entrypoint.sh; do
    serves "${mounted[@]}" --stop-signal QUIT --entrypoint sh "$image" -c "exec $entry_point kong docker-start"
    docker stop "$name" > /dev/null
    [ "$(docker wait "$name")" = 0 ] || fail "the gateway didn't stop by itself"
done

echo "a script that replaces the entry point"
printf '#!/bin/sh\ncp /kong.yml /etc/kong/own.yml\nexec kong start\n' > "$work/start.sh"
build "COPY --chmod=755 start.sh /docker-entrypoint.sh"
serves "${mounted[@]}" --env KONG_DECLARATIVE_CONFIG=/etc/kong/own.yml "$name"

echo "kong start stays in the foreground after the entry point, and returns without it"
serves "${mounted[@]}" "$image" sh -c 'kong start; exit 1'
docker run --rm --network none --entrypoint sh "$image" -ec \
    'timeout 60 kong start; grep listening /usr/local/kong/logs/error.log; kong stop' > /dev/null 2>&1

echo "the user kong and other user IDs can write where scripts do"
for user in kong 1000; do
    serves "${mounted[@]}" --user "$user" "$image" sh -ec \
        'cp /etc/kong/kong.conf.default /etc/kong/kong.conf; touch /home/kong/a /usr/local/kong/a; exec kong docker-start'
done

if docker run --rm --network none --entrypoint luarocks "$image" show luatz > /dev/null 2>&1; then
    echo "the libraries of Kong's image"
    cat > "$work/libraries.yml" <<END
_format_version: "3.0"
routes:
- paths: [/hello]
  plugins: [{name: pre-function, config: {access: ['kong.response.exit(200, require "libraries")']}}]
END
    install --mode 644 "$(dirname "$0")/libraries.lua" "$work"
    chmod a+r "$work/libraries.yml"
    serves --volume "$work/libraries.yml:/kong.yml:ro" --volume "$work/libraries.lua:/usr/local/share/lua/5.1/libraries.lua:ro" \
        --env KONG_DECLARATIVE_CONFIG=kong.yml --env KONG_UNTRUSTED_LUA=on --env KONG_NGINX_HTTP_LUA_SHARED_DICT="counts 1m" "$image"
    grep --quiet "all libraries work" <<< "$response" || fail "the libraries weren't used"
else
    echo "not tested: the libraries of Kong's image, as this image was built without them"
fi

echo "a plugin that LuaRocks installs"
cat > "$work/handler.lua" <<END
require "resty.http"
return { PRIORITY = 1, VERSION = "1", header_filter = function() kong.response.set_header("X-Stamp", "installed") end }
END
echo 'return { name = "stamp", fields = { { config = { type = "record", fields = {} } } } }' > "$work/schema.lua"
cat > "$work/stamp-1.0-1.rockspec" <<END
package = "stamp"
version = "1.0-1"
source = { url = "file:///dev/null" }
dependencies = { "lua ~> 5.1", "kong >= 3.0", "lua-resty-http >= 0.16", "lua-cjson", "penlight" }
build = { type = "builtin", modules = { ["kong.plugins.stamp.handler"] = "handler.lua", ["kong.plugins.stamp.schema"] = "schema.lua" } }
END
echo "plugins: [{name: stamp}]" >> "$work/kong.yml"
for command in "luarocks make" "luarocks make && luarocks pack stamp && luarocks remove stamp && luarocks install stamp-1.0-1.all.rock"; do
    build "USER root" "COPY . /plugin" "RUN cd /plugin && $command" "USER kong"
    serves "${mounted[@]}" --env KONG_PLUGINS=bundled,stamp "$name"
    grep --quiet --ignore-case "X-Stamp: installed" <<< "$response" || fail "the plugin didn't run"
done
