#!/bin/bash
# Measures three processes with many groups, beside dragonboat with one log shard and the upper
# bound in peers/raft-rs: writes per second, CPU time and other counts per write, the time to elect
# all leaders after a cold start and after a SIGKILL, and what idle groups cost. Then rewrites
# docs/benchmarks-groups.csv, docs/benchmarks-groups-idle.csv, their chart, and their tables in
# docs/benchmarks.md.
#
#   tests/bench/groups.sh [GROUPS ...]     default: 1 100 1000
#
# The libraries alternate, so that both see the same conditions. Takes about 10 minutes; keep the
# machine idle meanwhile. With 10000 groups, dragonboat needs several GiB of memory per process.
#
# Requires Rust, Go and Python 3.
# Environment variables, with their defaults:
#   ROUNDS (3)         runs for each number of groups
#   LOAD_SECONDS (2)   measured duration of each load
#   IDLE_SECONDS (12)  idle time before the load, long enough for idle worker threads to exit
#   JRAFT_ONLY_FROM    skip dragonboat from this number of groups on
#   PROFILE (deploy)   the Cargo profile of jraft and of the bound
#   JRAFT_BENCH        path of a jraft-bench that was built with it; built from source if unset
set -u
cd "$(dirname "$0")/../.." || exit 2
. tests/interop/lib.sh
case ${1:-} in -*) print_help tests/bench/groups.sh; exit ;; esac
[ $# -gt 0 ] || set -- 1 100 1000
rounds=${ROUNDS:-3}

require go Go golang-go
require python3 "Python 3" python3
build_benchmark
go build -C tests/bench/peers -o "$target/peers/" ./dragonboat || exit 2
build_peer raft-rs

data=$(new_dir groups)
trap 'rm -rf "$data"' EXIT
for groups in "$@"; do
  log "$groups groups"
  # With many groups, dragonboat's latency can exceed the timeout that suits it best with one.
  timeout=$([ "$groups" = 1 ] && echo 500ms || echo 5s)
  compare=(--compare "dragonboat=dragonboat --worker --tuned --timeout $timeout")
  [ "$groups" -lt "${JRAFT_ONLY_FROM:-1000001}" ] || compare=()
  compare+=(--compare "raft-rs=$peer_programs/raft-rs-loop")
  PATH=$target/peers:$PATH TMPDIR=$data "$JRAFT_BENCH" app propose:all:63,1023 \
    --groups "$groups" --kill --rounds "$rounds" --seconds "${LOAD_SECONDS:-2}" --idle "${IDLE_SECONDS:-12}" \
    --csv "$data/load.$groups" --footprint-csv "$data/idle.$groups" "${compare[@]}" || exit
done

{ print_conditions "$rounds"; merge_csv groups "$data/load" "$@"; } >docs/benchmarks-groups.csv
{ print_conditions "$rounds"; merge_csv groups "$data/idle" "$@"; } >docs/benchmarks-groups-idle.csv
tests/bench/chart.py
