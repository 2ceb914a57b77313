#!/usr/bin/env bash
# Says what the tests need from the system, and fails if any of it is missing. Changes nothing.
set -euo pipefail
missing=0

# need WHAT HOW_TO_GET_IT COMMAND...: the command succeeds if the system has it.
need() {
    if "${@:3}" > /dev/null 2>&1; then
        echo "  found    $1"
    else
        echo "  MISSING  $1: $2"
        missing=$((missing + 1))
    fi
}

has_rust() { cargo --version && cargo fmt --version && clippy-driver --version && rustdoc --version; }
has_plain_path() { [[ $PWD${CARGO_TARGET_DIR-} != *[[:space:]]* ]]; }
has_debian() { type apt-get dpkg-deb && [ -f /usr/share/keyrings/debian-archive-keyring.gpg ]; }

echo "The tests need this from the system. They install the rest under ${CARGO_TARGET_DIR:-target}/tools, without root."
need "Rust with clippy and rustfmt" "see https://rustup.rs" has_rust
need "a C compiler and Debian's build tools" "apt-get install build-essential" type cc make strip dpkg-shlibdeps
need "Git and the usual commands" "apt-get install git hostname mount procps util-linux" \
    type git hostname mount pgrep flock nsenter setpriv setsid unshare
need "apt with Debian's keys" "use Debian, or on Ubuntu apt-get install debian-archive-keyring and set DEBIAN_MIRROR" has_debian
need "a clone whose path has no spaces" "move it, as the installed scripts contain their paths" has_plain_path
need "micromamba" "see https://mamba.readthedocs.io" type micromamba
need "user namespaces" "on Ubuntu, sysctl kernel.apparmor_restrict_unprivileged_userns=0; for a container, --privileged" \
    unshare --map-root-user --net --pid --fork --mount-proc true

[ "$missing" = 0 ]
