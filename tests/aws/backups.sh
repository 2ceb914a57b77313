#!/usr/bin/env bash
# Checks which backup a new node on AWS restores. A function stands in for the command `aws`. validate.sh runs this.
set -euo pipefail
# shellcheck source=deploy/aws/backups.sh
. "$(dirname "$0")/../../deploy/aws/backups.sh"

aws() {
    case $1 in
        ec2) echo "$instances" ;;
        s3api) [ "$objects" != unreachable ] && echo "$objects" ;;
    esac
}

# Takes the running instances, the bucket's listing, and the expected result.
expect() {
    local instances=$1 objects=$2 chosen
    chosen=$(backup_to_restore bucket group) || chosen=failure
    if [ "$chosen" != "$3" ]; then
        echo "with the instances '$1', expected '$3', but got '$chosen'" >&2
        exit 1
    fi
}

listing=$(printf '%s\t%s\n' 2026-03-02T10:05:01+00:00 i-0a.yml 2026-03-01T23:55:00+00:00 i-0b.yml 2026-03-03T08:00:00+00:00 notes.txt)

expect i-0c None ''
expect $'i-0c\ti-0d' "$listing" i-0a.yml
expect $'i-0c\ti-0b' "$listing" ''
expect i-0c unreachable failure
