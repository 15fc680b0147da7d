#!/bin/bash
# Measures the calls of an App whose members are far apart. Then rewrites
# docs/benchmarks-long-links.csv and its table in docs/benchmarks.md.
#
#   tests/bench/long-links.sh [MS ...]     round trips between the members; default: 30 300
#
# Takes about 3 minutes; keep the machine idle meanwhile.
#
# Requires Rust and Python 3.
# Environment variables, with their defaults:
#   ROUNDS (3)        runs of each case
#   PROFILE (deploy)  the Cargo profile
#   JRAFT_BENCH       path of a jraft-bench that was built with it; built from source if unset
set -u
cd "$(dirname "$0")/../.." || exit 2
. tests/interop/lib.sh
case ${1:-} in -*) print_help tests/bench/long-links.sh; exit ;; esac
[ $# -gt 0 ] || set -- 30 300
rounds=${ROUNDS:-3}

require python3 "Python 3" python3
build_benchmark

data=$(new_dir long-links)
trap 'rm -rf "$data"' EXIT
for round_trip_ms in "$@"; do
  log "a round trip of $round_trip_ms ms"
  TMPDIR=$data "$JRAFT_BENCH" app propose,read:leader,follower:1024 --round-trip-ms "$round_trip_ms" \
    --rounds "$rounds" --seconds 4 --warmup 1 --csv "$data/load.$round_trip_ms" || exit
done
{ print_conditions "$rounds"; merge_csv round_trip_ms "$data/load" "$@"; } >docs/benchmarks-long-links.csv
tests/bench/chart.py
