#!/bin/bash
# Offers a StoredApp on SQLite more writes than it can complete, on the leader and from a remote
# client. Then rewrites docs/benchmarks-overload.csv and its table in docs/benchmarks.md.
#
#   tests/bench/overload.sh
#
# A closed loop of 1,024 callers measures the capacity in the same rounds. Takes about 3 minutes;
# keep the machine idle meanwhile.
#
# Requires Rust, a C compiler and Python 3.
# Environment variables, with their defaults:
#   ROUNDS (3)                      runs of each case
#   RATES ("100000 200000 400000")  offered calls per second; some should exceed the capacity
#   PROFILE (deploy)                the Cargo profile
#   JRAFT_BENCH                     path of a jraft-bench that was built with it; built if unset
set -u
cd "$(dirname "$0")/../.." || exit 2
. tests/interop/lib.sh
[ $# = 0 ] || { print_help tests/bench/overload.sh; exit; }

rounds=${ROUNDS:-3}
cases=("propose:leader,client:1024")
for rate in ${RATES:-100000 200000 400000}; do
  # The generator must never wait for a call to end, or it would limit the load itself.
  cases+=("propose:leader,client:1000000@$rate")
done

require python3 "Python 3" python3
build_benchmark

data=$(new_dir overload)
trap 'rm -rf "$data"' EXIT
TMPDIR=$data "$JRAFT_BENCH" app --sqlite "${cases[@]}" \
  --rounds "$rounds" --seconds 5 --warmup 1 --csv "$data/results.csv" || exit
{ print_conditions "$rounds"; cat "$data/results.csv"; } >docs/benchmarks-overload.csv
tests/bench/chart.py
