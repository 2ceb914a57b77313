#!/bin/sh
# Runs an unpacked program of Debian that would otherwise look for its data below /usr and /etc.
root=${1%/usr/*}

# With only these fonts, pages have the same layout on every machine.
export FONTCONFIG_FILE="${FONTCONFIG_FILE:-$root/etc/fonts/tests.conf}"
export RPM_CONFIGDIR="$root/usr/lib/rpm" MAGIC="$root/usr/lib/file/magic.mgc"
[ "${1##*/}" != openssl ] || export OPENSSL_CONF="${OPENSSL_CONF:-$root/etc/ssl/openssl.cnf}"

# rpmbuild creates a database in the home folder.
HOME=$root exec "$@"
