#!/bin/bash
# Compares throughput and latency with SOFAJRaft, using three processes on loopback.
#
#   tests/bench/compare.sh [MODE ...]      MODE selects the log storage; default: true memory
#       true: on disk with fsync      false: on disk without fsync      memory: in memory
#
# Each row of the output summarizes several rounds, each with a fresh group. The two implementations
# take turns, so that both run under the same conditions. The leader's process generates the load.
# The table shows medians over the rounds. "ratio" is the throughput of this library divided by that
# of the other implementation. Keep the machine idle, since both implementations need the CPUs.
# SOFAJRaft has no in-memory log, so in mode `memory` it runs on disk without fsync.
#
# Requires Rust, a JDK (11 or newer) and Maven, which downloads SOFAJRaft.
# Environment variables, with their defaults:
#   ROUNDS (3), LOAD_SECONDS (3), WARMUP of the JVMs in seconds (5), VERSION of SOFAJRaft (1.4.1)
#   IN_FLIGHT ("1 64 1024")  proposals in flight
#   PAYLOADS ("16 1024")     bytes per proposal
#   JRAFT_BENCH              a prebuilt jraft-bench to measure
#   BASELINE_BENCH           another jraft-bench to compare with, instead of SOFAJRaft
#
# Example (one row, about a minute): ROUNDS=2 IN_FLIGHT=64 PAYLOADS=16 tests/bench/compare.sh true
set -u
cd "$(dirname "$0")/../.." || exit 2
. tests/interop/lib.sh
case ${1:-} in
  -h | --help) print_help tests/bench/compare.sh; exit ;;
esac
modes=("$@"); [ $# -gt 0 ] || modes=(true memory)
for mode in "${modes[@]}"; do
  [[ $mode = true || $mode = false || $mode = memory ]] || { echo "unknown mode: $mode; see --help" >&2; exit 2; }
done

version=${VERSION:-1.4.1} warmup=${WARMUP:-5} rounds=${ROUNDS:-3} seconds=${LOAD_SECONDS:-3}
read -ra in_flight_counts <<<"${IN_FLIGHT:-1 64 1024}"
read -ra payloads <<<"${PAYLOADS:-16 1024}"
ports=(19281 19282 19283)
peers=$(printf ',127.0.0.1:%s' "${ports[@]}"); peers=${peers:1}
data="" pids=()

trap 'stop -KILL; exit 130' INT TERM

run() { # KIND MODE IN_FLIGHT PAYLOAD: runs one group; sets `line` to the leader's JSON result
  local port args
  data=$(new_dir compare)
  for port in "${ports[@]}"; do
    args=(--self "127.0.0.1:$port" --peers "$peers" --data "$data/$port" --seconds "$seconds" --inflight "$3" --payload "$4")
    case $1 in
      sofa) run_sofa "$version" 2g "${args[@]}" --warmup "$warmup" --sync "${2/memory/false}" ;; # 2g: the JVM's heap
      jraft) exec "$jraft_bench" "${args[@]}" --warmup 2 --sync "$2" ;;
      baseline) exec "$BASELINE_BENCH" "${args[@]}" --warmup 2 --sync "$2" ;;
    esac >"$data/$port.out" 2>"$data/$port.err" &
    pids+=($!)
  done
  for _ in $(seq 1 $((seconds * 5 + 150))); do sleep 0.2; grep -q ops_per_s "$data"/*.out && break; done
  sleep 0.3
  line=$(grep -h ops_per_s "$data"/*.out) || {
    log "no result from $1 ($*): $(tail -qn 1 "$data"/*.err)"
    line='{"ops_per_s":0,"p50_us":0,"p99_us":0}'
  }
  stop -TERM # sends SIGTERM to $pids, and removes $data
}

compare() { # MODE IN_FLIGHT PAYLOAD: prints one table row
  local jraft_results=() other_results=() ratios=() round kind order
  for round in $(seq 1 "$rounds"); do
    order="jraft $other"; [ $((round % 2)) = 1 ] || order="$other jraft"
    for kind in $order; do
      log "$1, $2 in flight, $3 bytes: round $round of $rounds, $kind"
      run "$kind" "$@"
      if [ "$kind" = jraft ]; then jraft_results+=("$line"); else other_results+=("$line"); fi
    done
    ratios+=("$(awk -v a="$(median_field ops_per_s "${jraft_results[-1]}")" -v b="$(median_field ops_per_s "${other_results[-1]}")" \
      'BEGIN {printf "%.2f", (b > 0 ? a / b : 0)}')")
  done
  mapfile -t ratios < <(printf '%s\n' "${ratios[@]}" | sort -n)
  echo "| $1 | $2 | $3 | $(median_field ops_per_s "${jraft_results[@]}") | $(median_field p50_us "${jraft_results[@]}") | $(median_field p99_us "${jraft_results[@]}") |" \
    "$(median_field ops_per_s "${other_results[@]}") | $(median_field p50_us "${other_results[@]}") |" \
    "$(printf '%s\n' "${ratios[@]}" | median) (${ratios[0]}-${ratios[-1]}) |"
}

jraft_bench=${JRAFT_BENCH:-$programs/jraft-bench}
[ -n "${JRAFT_BENCH:-}" ] || build_rust
other=baseline name=${BASELINE_BENCH:-}
if [ -z "$name" ]; then
  require_java; build_sofa "$version"
  other=sofa name="SOFAJRaft $version"
fi
echo "jraft against $name, medians of $rounds alternating rounds of $seconds s; $(nproc) CPUs, $(date -I)"
echo "| mode | in flight | payload | ops/s | p50 us | p99 us | other ops/s | other p50 us | ratio (min-max) |"
echo "| ---- | --------: | ------: | ----: | -----: | -----: | ---------: | ----------: | --------------- |"
for mode in "${modes[@]}"; do for payload in "${payloads[@]}"; do for inflight in "${in_flight_counts[@]}"; do
  compare "$mode" "$inflight" "$payload"
done; done; done
