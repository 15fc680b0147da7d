#!/bin/bash
# Runs a SOFAJRaft 1.4.1 member for the group of the `java_member` example.
#
#   tests/interop/counter.sh ME PEERS DATA_DIR
#
# Requires a JDK (11 or newer) and Maven, which downloads SOFAJRaft on the first run.
set -u
cd "$(dirname "$0")/../.." || exit 2
. tests/interop/lib.sh
case ${1:-} in -h | --help) print_help tests/interop/counter.sh; exit ;; esac
[ "$protocol" = bolt ] || { echo "this example needs bolt, because its request is not protobuf: unset GRPC" >&2; exit 2; }
require_java
build_sofa 1.4.1
main_class=demo.Counter run_sofa 1.4.1 256m "$@"
