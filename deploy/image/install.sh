#!/bin/sh
# Adds the users, directories and commands to the image that Dockerfiles and scripts for Kong's image expect.
set -eu

# `kong` is another name of the same user, for `user: kong` in Compose files and `--chown=kong` in Dockerfiles.
add_users() {
    for name in troop kong; do
        groupadd --system --non-unique --gid 10001 "$name"
        useradd --system --non-unique --uid 10001 --gid "$name" --home-dir /home/kong --shell /bin/sh "$name"
    done
}

add_commands() {
    ln -s troop /usr/local/bin/kong
    printf '#!/bin/sh\nexec kong health "$@"\n' > /usr/local/bin/kong-health
    chmod 755 /usr/local/bin/kong-health
    ln -s /usr/bin/luarocks /usr/local/bin/luarocks
}

# Registers the modules that Troop has built in as installed rocks, so that LuaRocks doesn't download and compile them for a plugin that
# depends on them. With LuaRocks' own `rocks_provided`, a command such as `luarocks install lua-resty-http` would fail.
register_rocks() {
    cd "$(mktemp -d)"
    while read -r name version; do
        cat > "$name-$version.rockspec" <<END
package = "$name"
version = "$version"
source = { url = "file:///dev/null" }
description = { summary = "Part of Troop" }
build = { type = "none" }
END
        luarocks make "$name-$version.rockspec" > /dev/null
    done <<END
inspect 3.1.3-0
kong 3.10.0-0
lua-cjson 2.1.0.10-1
lua-ffi-zlib 0.6-0
lua-resty-http 0.17.2-0
lua-resty-ipmatcher 0.6.1-0
lua-resty-jit-uuid 0.0.7-2
lua-resty-openssl 1.5.1-1
lua-resty-session 4.0.5-1
luasec 1.3.2-1
luasocket 3.1.0-1
penlight 1.13.1-1
END
    rm -r "$PWD"
    cd /
}

# The group root may write what the user may, because a container with another user ID is in that group, as on OpenShift.
add_directories() {
    mkdir -p /var/lib/troop/logs /home/kong /etc/kong /usr/local/kong/logs \
        /usr/local/share/lua/5.1/kong/plugins /usr/local/lib/lua/5.1 /usr/local/openresty/lualib/resty

    # Scripts follow this file after `kong start`.
    ln -s /var/lib/troop/logs/error.log /usr/local/kong/logs/error.log

    set -- /var/lib/troop /home/kong /etc/kong /usr/local/kong /usr/local/share/lua /usr/local/lib/lua /usr/local/lib/luarocks /usr/local/openresty
    chown -R troop:0 "$@"
    chmod -R g=u "$@"
    chmod o= /var/lib/troop
}

add_users
add_commands
register_rocks
add_directories
