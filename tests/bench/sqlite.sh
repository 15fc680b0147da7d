#!/bin/bash
# Measures durable inserts into SQLite on three members: beside hiqlite, and then with a round trip
# of 30 ms between the members. Prints the results.
#
#   tests/bench/sqlite.sh
#
# The libraries alternate, so that both see the same conditions. Takes about 3 minutes after the
# build; keep the machine idle meanwhile.
#
# Requires Linux, Rust 1.95 and a C compiler.
# Environment variables, with their defaults:
#   ROUNDS (5)         runs of each case
#   PROFILE (deploy)   the Cargo profile of both libraries
#   JRAFT_BENCH        path of a jraft-bench that was built with it; built from source if unset
set -u
cd "$(dirname "$0")/../.." || exit 2
. tests/interop/lib.sh
[ $# = 0 ] || { print_help tests/bench/sqlite.sh; exit; }

build_benchmark
build_peer hiqlite

data=$(new_dir sqlite)
trap 'rm -rf "$data"' EXIT
measure() { TMPDIR=$data "$JRAFT_BENCH" app --sqlite --rounds "${ROUNDS:-5}" --seconds 1.5 "$@"; }
measure propose:leader:1,64,1024 --compare "hiqlite=$peer_programs/hiqlite-worker" || exit
log "with a round trip of 30 ms"
measure propose:leader:1,64,1024 --round-trip-ms 30
