#!/bin/sh
# A Cargo runner that makes a test binary print the time of each test. Libtest has that option only as an unstable one.
# The variable is set here, because Cargo would compile some dependencies again if it had it.
RUSTC_BOOTSTRAP=1 exec "$@" -Zunstable-options --report-time
