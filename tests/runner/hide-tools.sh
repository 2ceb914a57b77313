#!/bin/sh
# Starts a Rust test for rust_tests.py and strict.sh. A test that isn't marked as ignored only finds the programs that
# every Linux with Rust has. So if its mark is missing, it fails here as it would under ./test on another machine.
case " $* " in
    *" --ignored "*) ;;
    *)
        PATH=$BASIC_PROGRAMS
        unset CHROMIUM DEBIAN LDAP_MODULES LDAP_SCHEMAS LIBFAKETIME TOOLS
        ;;
esac
exec "$@"
