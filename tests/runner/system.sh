#!/usr/bin/env bash
# Says what the tests use of the system, and fails if they can't run on it at all. Changes nothing.
set -euo pipefail
missing=0

# require WHAT HOW_TO_GET_IT COMMAND...: the command succeeds if the system has it.
require() {
    if "${@:3}" > /dev/null 2>&1; then
        echo "  found    $1"
    else
        echo "  MISSING  $1: $2"
        missing=$((missing + 1))
    fi
}

# optional WHAT NEED...
optional() {
    local remedy
    remedy=$(tests/tools/needs.sh "${@:2}")
    if [ -z "$remedy" ]; then
        echo "  found    $1"
    else
        echo "  lacking  $1, so some tests are left out: $remedy"
    fi
}

has_compiler() { type make && cc -E - <<< '#include <stdio.h>'; }
has_plain_path() { [[ $PWD${CARGO_TARGET_DIR-} != *[[:space:]]* ]]; }
has_debian() { type apt-get dpkg-deb && [ -f /usr/share/keyrings/debian-archive-keyring.gpg ]; }

echo "The tests use this from the system. They install the rest under ${CARGO_TARGET_DIR:-target}/tools, without root."
require Rust "see https://rustup.rs" cargo --version
require "a C compiler and make" "apt-get install gcc libc6-dev make" has_compiler
require "apt with Debian's keys" "use Debian, or on Ubuntu apt-get install debian-archive-keyring and set DEBIAN_MIRROR" has_debian
require "a clone whose path has no spaces" "move it, as the installed scripts contain their paths" has_plain_path

if [ "$missing" != 0 ]; then
    echo "This form of ./test can't run here. On any Linux with Rust, a C compiler and make, ./run and ./test without arguments work."
    exit 1
fi

optional "clippy and rustfmt" clippy rustfmt
optional Git git
optional "Debian's tools for packages" dpkg-dev
optional "conda-forge's programs, through micromamba" all-tools
optional "user namespaces" namespaces
