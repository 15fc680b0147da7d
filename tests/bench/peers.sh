#!/bin/bash
# Compares the durable write throughput of jraft, SOFAJRaft, dragonboat and hashicorp/raft. Prints
# one CSV row per run; chart.py takes the median over the rounds.
#
#   tests/bench/peers.sh >docs/benchmarks.csv && tests/bench/chart.py
#
# Each run starts three processes on loopback with fsync enabled. The leader's process proposes
# 16-byte commands in a closed loop. The libraries alternate, so that all see the same conditions.
# Takes about 8 minutes; keep the machine idle meanwhile.
#
# Requires Rust, Go, a JDK (11 or newer) and Maven.
# Environment variables, with their defaults:
#   ROUNDS (3)               runs for each combination of library and IN_FLIGHT value
#   LOAD_SECONDS (3)         measured duration of each run
#   WARMUP (20)              warm-up time of the JVMs, in seconds
#   IN_FLIGHT ("1 64 1024")  numbers of concurrent proposals to measure
#   JRAFT_BENCH              path of a prebuilt jraft-bench; built from source if unset
set -u
cd "$(dirname "$0")/../.." || exit 2
. tests/interop/lib.sh # defines `stop SIGNAL`, which kills $pids and removes $data
[ $# = 0 ] || { print_help tests/bench/peers.sh; exit; }

rounds=${ROUNDS:-3} seconds=${LOAD_SECONDS:-3} warmup=${WARMUP:-20}
sofa_version=1.4.1 jvm_heap=2g
ports=(19281 19282 19283)
peers=$(printf ',127.0.0.1:%s' "${ports[@]}"); peers=${peers:1}
data="" pids=()
trap 'stop -KILL; exit 130' INT TERM

measure() { # LIBRARY IN_FLIGHT: runs one group and prints one row
  local port args result
  data=$(new_dir peers)
  for port in "${ports[@]}"; do
    args=(--self "127.0.0.1:$port" --peers "$peers" --data "$data/$port"
      --seconds "$seconds" --inflight "$2" --payload 16)
    case $1 in
      jraft) exec "${JRAFT_BENCH:-$programs/jraft-bench}" "${args[@]}" --warmup 2 --sync true ;;
      SOFAJRaft) run_sofa "$sofa_version" "$jvm_heap" "${args[@]}" --warmup "$warmup" --sync true ;;
      *) exec "$target/peers/${1%/raft}" "${args[@]}" --warmup 2 ;;
    esac >"$data/$port.out" 2>"$data/$port.err" &
    pids+=($!)
  done
  for _ in $(seq 1 $(((seconds + warmup + 30) * 5))); do
    sleep 0.2
    result=$(grep -h ops_per_s "$data"/*.out) && break
  done
  [ -n "$result" ] || { log "$1 failed: $(tail -qn 1 "$data"/*.err)"; stop -KILL; exit 1; }
  echo "$1,$2,$(median_field ops_per_s "$result"),$(median_field p50_us "$result"),$(median_field p99_us "$result")"
  stop -KILL
}

require go Go golang-go
require_java
[ -n "${JRAFT_BENCH:-}" ] || build_rust
build_sofa "$sofa_version"
go build -C tests/bench/peers -o "$target/peers/" ./dragonboat ./hashicorp || exit 2

print_conditions "$rounds"
echo "library,in_flight,ops_per_s,p50_us,p99_us"
for in_flight in ${IN_FLIGHT:-1 64 1024}; do
  for round in $(seq 1 "$rounds"); do
    for library in jraft SOFAJRaft dragonboat hashicorp/raft; do
      log "$in_flight in flight, round $round of $rounds: $library"
      measure "$library" "$in_flight"
    done
  done
done
