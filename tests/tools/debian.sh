#!/usr/bin/env bash
# Unpacks packages of debian.txt and substitutes.txt and all that they depend on, with a folder for each release of Debian.
# What the folder already has is kept, and isn't downloaded again.
#   debian.sh FOLDER FOLDER_FOR_DOWNLOADS NAME...
#
# No package is installed, and none of their scripts runs, so this needs no root and starts no service.
# apt compares each download with the checksum in Debian's signed index.
set -euo pipefail
shopt -s inherit_errexit nullglob
folder=$1 downloads=$2
lists=("$(dirname "$(realpath "$0")")"/{debian,substitutes}.txt)

fail() { echo "$0: $*" >&2; exit 1; }

# lines NAME...: prints the lines of the lists for these names, from the release on.
lines() {
    local name
    for name in "$@"; do
        sed -n "s/^$name //p" "${lists[@]}"
    done
}

# column RELEASE FIELDS NAME...: prints these fields of those lines that are for the release.
column() { lines "${@:3}" | sed -n "/^$1 /p" | cut -d ' ' -f "$2" | tr ' ' '\n' | sed '/^$/d'; }

# Gets the index of a release from the first mirror that has it.
download_index() {
    local mirrors mirror
    # Debian's cloud images name a file that lists mirrors.
    # shellcheck disable=SC2016 # a placeholder of apt
    mirrors=${DEBIAN_MIRROR:-$(apt-get indextargets --no-release-info --format '$(REPO_URI)' \
        | sed -n -e '\|/debian/$|p' -e 's|^\(mirror+.*/debian\.list\)/$|\1|p' | uniq)}

    for mirror in $mirrors; do
        echo "deb [signed-by=/usr/share/keyrings/debian-archive-keyring.gpg] $mirror $1 main" > "$downloads/$1/sources.list"
        APT_CONFIG=$downloads/$1/apt.conf apt-get -qq --error-on=any update || continue
        return
    done
    fail "found no mirror with Debian $1: set DEBIAN_MIRROR to one or more addresses. Old releases move to Debian's archive."
}

# download RELEASE PACKAGE...
# Downloads packages, as if only those in the folder were installed. The system's own lists and hooks aren't used.
download() {
    local work=$downloads/$1
    rm -rf "$work"
    mkdir -p "$work"/{lists,archives}/partial "$work/none" "$folder/$1/.status"
    find "$folder/$1/.status" -type f -exec cat {} + > "$work/status"

    cat > "$work/apt.conf" << END
Dir::Etc::SourceList "$work/sources.list";
Dir::Etc::SourceParts "$work/none";
Dir::Etc::Parts "$work/none";
Dir::Etc::PreferencesParts "$work/none";
Dir::State "$work";
Dir::State::status "$work/status";
Dir::Cache "$work";
Debug::NoLocking "true";
Acquire::Languages "none";
APT::Install-Recommends "false";
APT::Sandbox::User "$(id -un)";
END
    # A proxy is the one setting of the system that is needed.
    apt-config dump | sed -n '/^Acquire::https\?::Proxy/Ip' >> "$work/apt.conf"

    download_index "$1"
    APT_CONFIG=$work/apt.conf apt-get -qq --download-only install "${@:2}"
}

# Unpacks the downloads of a release, and describes them for apt as installed.
unpack() {
    local package name described=$downloads/$1/described
    mkdir "$described"
    for package in "$downloads/$1"/archives/*.deb; do
        name=${package##*/}
        dpkg-deb --extract "$package" "$folder/$1"
        printf '%s\nStatus: install ok installed\n\n' "$(dpkg-deb --field "$package")" > "$described/${name%%_*}"
    done

    # If this were interrupted between two packages, apt would find broken dependencies the next time.
    cp -r "$described/." "$folder/$1/.status"
}

# relocate RELEASE NAME...
# Makes the programs of a release load its libraries, including its C library, instead of the system's.
relocate() {
    local root=$folder/$1 loader libraries library own program patterns
    loader=$(find "$root" -type f -name 'ld-linux*.so.*' -print -quit)
    libraries=$root/usr/lib/$(uname -m)-linux-gnu:$root/lib/$(uname -m)-linux-gnu

    # A library that names a folder of its own, as PulseAudio's does, doesn't get the program's folders.
    while read -r library; do
        own=$(patchelf --print-rpath "$library" 2> /dev/null) || continue
        [[ $own != /* || $own == "$root"/* ]] || patchelf --force-rpath --set-rpath "$root$own:$libraries" "$library"
    done < <(find "$root/usr/lib" -type f -name '*.so*')

    patterns=$(column "$1" 3- "${@:2}" | sed "s|^|$root/|")
    for program in $patterns; do
        # A link, such as slapadd, leads to another program of the list.
        [[ ! -L $program && $(patchelf --print-interpreter "$program") != "$loader" ]] || continue
        # Unlike the newer RUNPATH, an RPATH also applies to what the libraries load.
        patchelf --set-interpreter "$loader" --force-rpath --set-rpath "$libraries" "$program"
    done

    for program in $patterns; do
        if "$loader" --list "$program" | grep '=> /' | grep --invert-match --fixed-strings "=> $root/"; then
            fail "$program would load these libraries of the system"
        fi
    done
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

touch "$folder/names"
mapfile -t present < "$folder/names"
mapfile -t missing < <(printf '%s\n' "${@:3}" | grep --invert-match --line-regexp --fixed-strings --file "$folder/names")
[ ${#missing[@]} != 0 ] || exit 0
echo "Unpacking from Debian: ${missing[*]}"

# Without conda-forge's patchelf, that of bookworm is used, which runs with the libraries of the system.
if [ ! -x "$TOOLS/conda/bin/patchelf" ]; then
    patchelf() { "$folder/bookworm/usr/bin/patchelf" "$@"; }
    [ -f "$folder/bookworm/.status/patchelf" ] || { download bookworm patchelf; unpack bookworm; }
fi

for release in $(lines "${missing[@]}" | cut -d ' ' -f 1 | sort -u); do
    mapfile -t packages < <(column "$release" 2 "${missing[@]}")
    download "$release" "${packages[@]}" < /dev/null
    unpack "$release"
    # A new package may have brought a later version of a program that was already there.
    relocate "$release" "${present[@]}" "${missing[@]}"
done

[ ! -d "$folder/bookworm/etc/fonts" ] || configure_fonts "$folder/bookworm"
printf '%s\n' "${missing[@]}" >> "$folder/names"
