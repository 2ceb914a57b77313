#!/bin/bash
# The entry point of the image. The image `kong` has it as /docker-entrypoint.sh and `kong/kong` as /entrypoint.sh, so it is in both places.
# Unlike Kong's, it doesn't read the variables that end in _FILE, because Troop does that itself.
set -eu

# `kong start` stays in the foreground. As in Kong's image, it doesn't in a script that runs instead of this one.
export KONG_NGINX_DAEMON="${KONG_NGINX_DAEMON:-off}"

# Prints the words of the command and of the settings, one on each line.
words() {
    {
        printf '%s\n' "$@"
        env | grep -E '^(KONG|TROOP)_' || true
        grep -hs '^[^#]' /etc/troop/troop.conf /etc/troop.conf /etc/kong/kong.conf /etc/kong.conf || true
    } | tr -s '=,;[:blank:]' '\n'
}

# Tells whether a directory has Lua plugins, or a file that the command or a setting names with a relative path.
has_files() {
    directory=$1
    shift
    [ -d "$directory/kong/plugins" ] || words "$@" | {
        while read -r word; do
            [ "${word#/}" = "$word" ] && [ -f "$directory/$word" ] && exit 0
        done
        exit 1
    }
}

# Relative paths start at /, as in Kong's image. Troop 0.2 started them at the data directory, so that is used if the files are only there.
if [ "$PWD" = / ] && has_files /var/lib/troop "$@" && ! has_files / "$@"; then
    cd /var/lib/troop
fi

exec "$@"
