#!/usr/bin/env bash
# Cargo runs the compiler through this script, so that building the tests also lints the code.
#
# `cargo clippy` and `cargo doc` would each check all dependencies and all crates again. But every crate is
# compiled as a test anyway, with all of its code, and clippy is a compiler that also lints.
set -euo pipefail

# The project's own build scripts are never compiled as tests.
[[ -z ${CARGO_PRIMARY_PACKAGE-} || ${CARGO_CRATE_NAME-} != build_script_build ]] || exec clippy-driver "$@"

# Tests start thousands of processes. With a fixed address, the loader needn't relocate 10 MB of each.
[[ " $* " != *" --crate-type bin "*"/deps "* ]] || exec "$@" -C relocation-model=static
[[ " $* " == *" --test "* ]] || exec "$@"

# Collect the arguments that rustdoc needs, and those that name the result.
arguments=("${@:2}") for_rustdoc=()
for index in "${!arguments[@]}"; do
    argument=${arguments[index]} value=${arguments[index + 1]-}
    case $argument in
        --crate-name) crate=$value; for_rustdoc+=("$argument" "$value") ;;
        # Only crates with macros get this library, and a test isn't marked as such a crate.
        proc_macro) for_rustdoc+=(--crate-type proc-macro) ;;
        --cfg | --extern | -L) for_rustdoc+=("$argument" "$value") ;;
        --edition=* | --error-format=* | --allow=rustdoc::* | *.rs) for_rustdoc+=("$argument") ;;
        --out-dir) folder=$value ;;
        extra-filename=*) suffix=${argument#*=} ;;
    esac
done

# Optimizing tests would take longer than they run. Cargo's profiles can't say that.
# Lints only warn, so that a test can use `dbg!` while you work. `./test all` fails for any warning.
clippy-driver "$@" --cap-lints warn -C opt-level=0 -C relocation-model=static

# Cargo only sets this variable for integration tests, which have no documentation.
if [ -z "${CARGO_TARGET_TMPDIR-}" ]; then
    pages=$(mktemp -d)
    trap 'rm -rf "$pages"' EXIT
    rustdoc "${for_rustdoc[@]}" --document-private-items --out-dir "$pages"
fi

# A test that a plain `cargo test` has built lacks this mark, and `./test all` builds it again.
touch "$folder/$crate$suffix.linted"
