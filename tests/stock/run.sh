#!/usr/bin/env bash
# Tests the program with stock clients and servers, which `./test install` installs.
#   tests/stock/run.sh AREA [ARGUMENTS OF PYTEST]
#
# An area is a folder here. It lists its Python packages in requirements.txt, and those of npm in package.json.
# requirements-NAME.txt gets its own Python, in $STOCK/NAME. Programs are listed in tests/tools. After a change
# to a list, run tests/tools/lock.sh. TROOP is the program to test.
set -euo pipefail
cd "$(dirname "$(realpath "$0")")/../.."
[[ -n ${1-} && -d tests/stock/$1 ]] || { echo "usage: $0 AREA [ARGUMENTS OF PYTEST]" >&2; exit 2; }

. tests/tools/environment.sh
export STOCK=$TOOLS/stock/$1
[ -d "$STOCK/python" ] || { echo "$0: the clients are missing: run ./test install" >&2; exit 1; }

cd "tests/stock/$1"
PATH=$STOCK/python/bin:$PATH exec python -m pytest -o cache_dir="$STOCK/cache" "${@:2}"
