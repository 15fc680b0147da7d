#!/bin/bash
# Measures the calls of an App on the leader, on a follower, on all members and from a remote
# client, beside dragonboat. Then rewrites docs/benchmarks-app.csv, the chart, and the tables in
# docs/benchmarks.md.
#
#   tests/bench/app.sh
#
# The libraries alternate, so that all see the same conditions. dragonboat runs twice per round:
# with its defaults, and with one log shard. Takes about 6 minutes; keep the machine idle meanwhile.
#
# Requires Rust, Go and Python 3.
# Environment variables, with their defaults:
#   ROUNDS (5)        runs of each case
#   LOAD_SECONDS (1)  measured duration of each run
#   PROFILE (deploy)  the Cargo profile
#   JRAFT_BENCH       path of a prebuilt jraft-bench; built from source if unset
set -u
cd "$(dirname "$0")/../.." || exit 2
. tests/interop/lib.sh
[ $# = 0 ] || { print_help tests/bench/app.sh; exit; }

rounds=${ROUNDS:-5}
cases=(
  propose:leader,follower,client:1
  propose:leader,follower,all,client:64,1024
  read:leader,follower,all,client:1024
  once:leader,follower,all,client:1024
  propose:leader,follower,all,client:4096@50000
)

require go Go golang-go
require python3 "Python 3" python3
build_benchmark
go build -C tests/bench/peers -o "$target/peers/" ./dragonboat || exit 2

data=$(new_dir app)
trap 'rm -rf "$data"' EXIT
PATH=$target/peers:$PATH TMPDIR=$data "$JRAFT_BENCH" app "${cases[@]}" \
  --rounds "$rounds" --seconds "${LOAD_SECONDS:-1}" --warmup 0.25 --csv "$data/results.csv" \
  --compare "dragonboat=dragonboat --worker" \
  --compare "dragonboat tuned=dragonboat --worker --tuned" || exit
{ print_conditions "$rounds"; cat "$data/results.csv"; } >docs/benchmarks-app.csv
tests/bench/chart.py
