#!/bin/bash
# Measures how long the writes of remote clients pause when the leader is killed or suspended. Then
# rewrites docs/benchmarks-failover.jsonl and the tables in docs/benchmarks.md.
#
#   tests/bench/failover.sh
#
# Takes a few minutes; keep the machine idle meanwhile. Requires Rust and Python 3.
set -u -o pipefail
cd "$(dirname "$0")/../.." || exit 2
. tests/interop/lib.sh
[ $# = 0 ] || { print_help tests/bench/failover.sh; exit; }

measure() { # MODE ROUNDS: shows the rounds of kill-loop, and appends its report to $data/reports
  # A slow failover is a result to publish, so it must not fail the run.
  TMPDIR=$data "$programs/kill-loop" --mode "$1" --rounds "$2" --concurrency 64 --plain \
    --p50-ms 60000 --p99-ms 60000 --max-ms 60000 | tee "$data/output" &&
    tail -n 1 "$data/output" >>"$data/reports"
}

require python3 "Python 3" python3
build_rust

# After a failure, this directory keeps the data and logs of the servers.
data=$(new_dir failover)
measure kill 100 && measure pause 10 || exit
mv "$data/reports" docs/benchmarks-failover.jsonl
rm -rf "$data"
tests/bench/chart.py
