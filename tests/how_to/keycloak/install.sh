#!/usr/bin/env bash
# Installs Keycloak from Maven Central, and Java from conda-forge, into target/tools/keycloak.
# Only some long trials need them, so tests/tools/install.sh leaves them out.
set -euo pipefail
cd "$(dirname "$0")/../../.."
. tests/tools/environment.sh

version=26.7.3
checksum=77657f30b7e90d70f727712ce1c967f430fd6a5e9f458d32d8c6df0635345f47
packages=(openjdk=25.0.2 maven=3.9.16)

folder=$TOOLS/keycloak
wanted="$folder $version ${packages[*]}"
[ "$(cat "$folder/.installed" 2> /dev/null)" != "$wanted" ] || exit 0

echo "Installing ${folder#"$PWD"/}"
rm -rf "$folder"
mkdir -p "$folder/server"
# As in tests/tools/install.sh, micromamba gets a home folder that has the user's settings.
HOME=$TOOLS/downloads micromamba create --yes --prefix "$folder/java" --override-channels --channel conda-forge \
    "${packages[@]}" > /dev/null
export JAVA_HOME=$folder/java/lib/jvm

# A Maven of the system is preferred, as it may know a mirror and its certificate.
repository=$TOOLS/downloads/maven
arguments=(--quiet --batch-mode "-Dmaven.repo.local=$repository" dependency:get -Dtransitive=false
    "-Dartifact=org.keycloak:keycloak-quarkus-dist:$version:tar.gz")
if type mvn > /dev/null 2>&1; then
    env -u JAVA_HOME mvn "${arguments[@]}"
else
    "$folder/java/bin/mvn" "${arguments[@]}"
fi

archive=$repository/org/keycloak/keycloak-quarkus-dist/$version/keycloak-quarkus-dist-$version.tar.gz
echo "$checksum  $archive" | sha256sum --check --quiet
tar --extract --file "$archive" --directory "$folder/server" --strip-components 1 --no-same-owner

# Keycloak would otherwise prepare itself at each start.
"$folder/server/bin/kc.sh" build --db dev-file > /dev/null
echo "$wanted" > "$folder/.installed"
