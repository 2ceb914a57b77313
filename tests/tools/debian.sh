#!/usr/bin/env bash
# Unpacks the packages of debian.txt and all that they depend on, with a folder for each release of Debian.
#   debian.sh FOLDER FOLDER_FOR_DOWNLOADS
#
# No package is installed, and none of their scripts runs, so this needs no root and starts no service.
# apt compares each download with the checksum in Debian's signed index.
set -euo pipefail
shopt -s inherit_errexit
folder=$1 downloads=$2
list=$(dirname "$(realpath "$0")")/debian.txt

# shellcheck disable=SC2016 # a placeholder of apt
mirror=${DEBIAN_MIRROR:-$(apt-get indextargets --no-release-info --format '$(REPO_URI)' | sed -n '\|/debian/$|p' | sed -n 1p)}
[ -n "$mirror" ] || { echo "$0: set DEBIAN_MIRROR to the address of a mirror of Debian" >&2; exit 1; }

# column RELEASE FIELDS: prints these fields of the release's lines in the list.
column() { grep "^$1 " "$list" | cut -d ' ' -f "$2" | tr ' ' '\n' | grep .; }

# Downloads the packages of a release, as if no package were installed. The system's own lists and hooks aren't used.
download() {
    local work=$downloads/$1 packages
    rm -rf "$work"
    mkdir -p "$work"/{lists,archives}/partial "$work/none"
    echo "deb [signed-by=/usr/share/keyrings/debian-archive-keyring.gpg] $mirror $1 main" > "$work/sources.list"
    cat > "$work/apt.conf" << END
Dir::Etc::SourceList "$work/sources.list";
Dir::Etc::SourceParts "$work/none";
Dir::Etc::Parts "$work/none";
Dir::Etc::PreferencesParts "$work/none";
Dir::State "$work";
Dir::State::status "/dev/null";
Dir::Cache "$work";
Debug::NoLocking "true";
Acquire::Languages "none";
APT::Install-Recommends "false";
APT::Sandbox::User "$(id -un)";
END
    # A proxy is the one setting of the system that is needed.
    apt-config dump | sed -n '/^Acquire::https\?::Proxy/Ip' >> "$work/apt.conf"

    mapfile -t packages < <(column "$1" 2)
    APT_CONFIG=$work/apt.conf apt-get -qq --error-on=any update
    APT_CONFIG=$work/apt.conf apt-get -qq --download-only install "${packages[@]}"
}

# Makes the programs of a release load its libraries, including its C library, instead of the system's.
relocate() {
    local root=$folder/$1 loader libraries library own program
    loader=$(find "$root" -type f -name 'ld-linux*.so.*' -print -quit)
    libraries=$root/usr/lib/$(uname -m)-linux-gnu:$root/lib/$(uname -m)-linux-gnu

    # A library that names a folder of its own, as PulseAudio's does, doesn't get the program's folders.
    while read -r library; do
        own=$(patchelf --print-rpath "$library" 2> /dev/null) || continue
        [[ $own != /* ]] || patchelf --force-rpath --set-rpath "$root$own:$libraries" "$library"
    done < <(find "$root/usr/lib" -type f -name '*.so*')

    while read -r program; do
        # A link, such as slapadd, leads to another program of the list.
        [ ! -L "$root/$program" ] || continue
        # Unlike the newer RUNPATH, an RPATH also applies to what the libraries load.
        patchelf --set-interpreter "$loader" --force-rpath --set-rpath "$libraries" "$root/$program"

        if "$loader" --list "$root/$program" | grep '=> /' | grep --invert-match --fixed-strings "=> $root/"; then
            echo "$0: $program would load these libraries of the system" >&2
            exit 1
        fi
    done < <(column "$1" 3-)
}

# Gives the browser DejaVu for every family that a page asks for.
configure_fonts() {
    cat > "$1/etc/fonts/tests.conf" << END
<?xml version="1.0"?>
<fontconfig>
  <dir>$1/usr/share/fonts</dir>
  <cachedir>$1/var/cache/fontconfig</cachedir>
  <alias><family>monospace</family><prefer><family>DejaVu Sans Mono</family></prefer></alias>
  <match><edit name="family" mode="append_last"><string>DejaVu Sans</string></edit></match>
</fontconfig>
END
}

mkdir -p "$folder"
while read -r release; do
    download "$release" < /dev/null
    for package in "$downloads/$release"/archives/*.deb; do
        dpkg-deb --extract "$package" "$folder/$release"
    done
    relocate "$release"
done < <(grep -v '^#' "$list" | cut -d ' ' -f 1 | sort -u)
configure_fonts "$folder/bookworm"
