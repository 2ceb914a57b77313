#!/usr/bin/env bash
# Links the programs that a test without a mark may run into a folder: the compilers, and those that every Debian has.
#   tests/runner/basic-programs.sh FOLDER
set -euo pipefail

packages=(bash bsdutils coreutils dash diffutils findutils grep gzip sed tar)
others=(ar as cargo cc flock ld make rustc rustdoc sh)

for name in $(dpkg --listfiles "${packages[@]}" | sed -n 's|.*/bin/||p') "${others[@]}"; do
    if program=$(type -P "$name"); then
        ln -sf "$program" "$1/$name"
    fi
done
