# shellcheck shell=bash
# Sets how Cargo builds for the forms of ./test that have arguments. Read this file from the top folder of the repository.

# This would override the profile whose instruction counts are recorded.
[ "${TEST_PROFILE-}" != optimized ] || unset CARGO_INCREMENTAL
[ -n "$(tests/tools/needs.sh clippy)" ] || export RUSTC_WRAPPER=$PWD/tests/runner/rustc.sh
