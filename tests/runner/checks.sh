#!/usr/bin/env bash
# Checks files without running the gateway. Exits with 77 if the check can't run here.
#   ./test with tests/runner/checks.sh CHECK
set -euo pipefail
shopt -s inherit_errexit
cd "$(dirname "$0")/../.."

fail() { echo "$*" >&2; exit 1; }

# Lists the files that Git has or would add, so that a new file is checked before it is committed.
files() {
    local file
    git ls-files --cached --others --exclude-standard -- "$@" | while read -r file; do
        [ ! -f "$file" ] || echo "$file"
    done
}

check_shell() {
    bash -n release
    # Scripts that are older than this check and don't pass it are left out.
    files run test .ci/run '*.sh' ':!deploy/aws/node.sh' ':!tests/compose/run.sh' ':!tests/guide/guide.sh' | xargs shellcheck
}

check_workflows() { actionlint; }

check_python() {
    ruff check --quiet --no-cache --config .config/ruff.toml
    mypy --strict --cache-dir /dev/null loadtest/growth tests/conformance/recordings.py \
        tests/runner/{report,rust_tests,test_runners}.py docs/site/build.py
    python3 -m unittest --quiet tests/runner/test_report.py
}

check_runners() { python3 -m unittest --quiet tests/runner/test_runners.py; }

check_go() {
    local folder
    [ -z "$(files '*.go' | xargs --no-run-if-empty gofmt -l)" ] || fail "run gofmt"

    # The conformance suite is one call, and linting it would compile Kubernetes' libraries for ten minutes.
    # Only a long trial compiles the libraries of OpenTelemetry's collector, and those of the firewall.
    files '*.go' ':!tests/kubernetes/conformance' ':!tests/plugins/collectors' ':!examples/ext-proc/firewall' \
        | xargs --no-run-if-empty dirname | sort -u | while read -r folder; do
        # Go would keep statistics in the home folder.
        (cd "$folder" && XDG_CONFIG_HOME=$TOOLS/cache golangci-lint run --config "$OLDPWD/.config/golangci.yml" .)
    done
}

check_lua() {
    local modules=$DEBIAN/usr/share/lua/5.1 libraries
    libraries=$DEBIAN/usr/lib/$(uname -m)-linux-gnu/lua/5.1
    files '*.lua' ':!.config' | LUA_PATH="$modules/?.lua;$modules/?/init.lua" LUA_CPATH="$libraries/?.so" \
        xargs lua5.1 "$DEBIAN/usr/bin/luacheck" --quiet --no-color --config .config/luacheck.lua
}

check_scripts() {
    check_shell
    check_workflows
    check_python
    check_go
    check_lua
}

check_console() {
    local built file
    built=$(mktemp -d)
    cd console
    npm run --silent check

    npx vite build --logLevel error --outDir "$built"
    for file in "$built"/*; do
        gzip -dcf "dist/${file##*/}"* | cmp - "$file" || fail "console/dist is outdated: run npm run build, and commit it"
    done
    rm -r "$built"
}

check_deployments() {
    tests/helm/validate.sh
    tests/aws/validate.sh
}

check_manual() {
    python3 -m unittest discover --quiet docs/site
    docs/site/build.py
}

check_licences() { cargo deny --log-level error check licenses bans sources; }

check_advisories() {
    # It is fetched by itself, because `check` has the same exit status for a vulnerability and for a missing network.
    cargo deny --log-level error fetch db || exit 77
    cargo deny --log-level error check advisories
}

"check_${1:?name a check, such as scripts or console}"
