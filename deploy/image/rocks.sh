#!/bin/sh
# Installs the libraries of Kong's image that are written in Lua and run on Troop. Plugins require them without installing them.
#   rocks.sh SOURCE
# SOURCE is https://github.com or a mirror of it. With `none`, nothing is installed.
set -eu
source=$1
[ "$source" != none ] || exit 0

# A build with `--network none` has no route. Any other failure to reach the source fails the build.
if [ "$(wc -l < /proc/net/route)" -le 1 ] && ! grep --quiet --invert-match ' lo$' /proc/net/ipv6_route 2> /dev/null; then
    echo "This build has no network, so the image lacks the Lua libraries from $source." >&2
    exit 0
fi

# Installs the Lua files at the given paths, which are relative to the folder $root of the checkout.
# The libraries' own rockspecs can't be used: some are missing or name no version, and others depend on modules in C.
install_rock() {
    name=$1 version=$2 root=$3
    shift 3

    modules=$(cd "$root" && find "$@" -name '*.lua' | while read -r file; do
        echo "[\"$(echo "${file%.lua}" | tr / .)\"] = \"$root/$file\","
    done)
    cat > "$name-$version.rockspec" <<END
package = "$name"
version = "$version"
source = { url = "file:///dev/null" }
build = { type = "builtin", modules = { $modules } }
END

    # LuaRocks keeps this folder with the rock. Some libraries have their license in the README.
    mkdir -p doc
    find . -maxdepth 1 -type f \( -iname 'license*' -o -iname 'copying*' -o -iname 'readme*' \) -exec cp {} doc \;
    luarocks make "$name-$version.rockspec" > /dev/null
}

# Each line has a rock, its version, its repository, the commit of that version, and the arguments for the files.
while read -r name version repository commit files; do
    checkout=$(mktemp -d)
    (
        cd "$checkout"
        git init --quiet
        git fetch --quiet --depth 1 "$source/$repository" "$commit"
        git checkout --quiet "$commit"
        # shellcheck disable=SC2086 # These are several arguments.
        install_rock "$name" "$version" $files
    ) < /dev/null
    rm -rf "$checkout"
done <<END
binaryheap 0.4-1 Tieske/binaryheap.lua 579662c1ac47bec954f29195a1d5fd9b4d5f5cb6 src binaryheap.lua
kong-classic 2.8.5-1 Kong/kong a69e46c41e9e9e6096b8ffd6bd24e649c1d461d3 . kong/vendor/classic.lua
lua-resty-counter 0.2.1-1 Kong/lua-resty-counter a0f43bb7bf3c54cf51d33a76a957ccb1fb119cdf lib resty
lua-resty-jwt 0.2.3-0 cdbattags/lua-resty-jwt b3d5c085643fa95099e72a609c57095802106ff9 lib resty/jwt.lua resty/jwt-validators.lua
lua-resty-ljsonschema 1.2.0-1 Tieske/lua-resty-ljsonschema 4fd808de66a0029bef62e21867dedf68671d5e91 src resty
lua-tablepool 0.03-1 openresty/lua-tablepool 94d3a5f43df6526fbaeb0f06873862f964766683 lib tablepool.lua
luatz 0.4-1 daurnimator/luatz e49b496e112ae1f0efdec24fc1c6a6f978f68014 . luatz
multipart 0.5.9-1 Kong/lua-multipart 46d7804efa69146abc39415254687b5a7b507fe1 src multipart.lua
net-url 1.1-1 golgote/neturl 32acd84d06e16ddffc975adafce9cea26f3b2dd1 lib net
pgmoon 1.16.0-1 leafo/pgmoon 1c193f62fbc526248ed7e1c53362a681277feb9b . pgmoon.lua pgmoon
version 1.0.1-2 Kong/version.lua 58fabb26ce14453764f001d3d073bb5b0722038e src version.lua
END
