# shellcheck shell=bash

# is_left_out NAME "NEED...": succeeds if this machine can't meet the needs, and then tells the report how to meet them.
is_left_out() {
    local remedy
    # shellcheck disable=SC2086 # a list of words
    remedy=$(tests/tools/needs.sh $2) || exit
    [ -n "$remedy" ] && printf '%s\t%s\n' "$remedy" "$1" >> "$RESULTS/left-out"
}
