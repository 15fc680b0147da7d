#!/bin/bash
# Measures a mix of 50% linearizable reads and 50% writes, using three processes on loopback.
#
#   tests/bench/reads.sh [MODE]      how the log is stored; default: true
#       true: on disk with fsync      false: on disk without fsync      memory: in memory
#
# The leader's process generates the load. Successive runs alternate between ReadIndex and lease
# reads. Results are medians, in microseconds and operations per second. Run nothing else on the
# machine meanwhile.
#
# Environment variables, with their defaults:
#   ROUNDS (3)                runs for each combination of read mode and IN_FLIGHT value
#   LOAD_SECONDS (3)          duration of each run
#   IN_FLIGHT ("1 64 1024")   the numbers of requests in flight to measure
set -u
cd "$(dirname "$0")/../.." || exit 2
. tests/interop/lib.sh
case ${1:-true} in
  -h | --help) print_help tests/bench/reads.sh; exit ;;
  true | false | memory) mode=${1:-true} ;;
  *) echo "unknown mode: $1; see --help" >&2; exit 2 ;;
esac
rounds=${ROUNDS:-3} seconds=${LOAD_SECONDS:-3} pids=() data=""
peers=127.0.0.1:19281,127.0.0.1:19282,127.0.0.1:19283

trap 'stop -KILL; exit 130' INT TERM

run() { # IN_FLIGHT READ_MODE: runs one group; sets `line` to the leader's JSON result
  local peer
  data=$(new_dir reads)
  for peer in ${peers//,/ }; do
    "$programs/jraft-bench" --self "$peer" --peers "$peers" --data "$data/$peer" --sync "$mode" --inflight "$1" --reads 50 \
      --warmup 1 --seconds "$seconds" --set read_only_options="$2" >"$data/$peer.out" 2>"$data/$peer.err" &
    pids+=($!)
  done
  for _ in $(seq 1 $((seconds * 5 + 100))); do sleep 0.2; grep -q ops_per_s "$data"/*.out && break; done
  line=$(grep -h ops_per_s "$data"/*.out) || { log "no result: $(tail -qn 1 "$data"/*.err)"; stop -KILL; exit 1; }
  stop -TERM
}

build_rust
echo "log: $mode, medians of $rounds alternating rounds of $seconds s; $(nproc) CPUs, $(date -I)"
echo "| in flight | reads | reads/s | read p50 | read p99 | writes/s | write p50 |"
echo "| --------: | ----- | ------: | -------: | -------: | -------: | --------: |"
for in_flight in ${IN_FLIGHT:-1 64 1024}; do
  read_index_results=() lease_results=()
  for round in $(seq 1 "$rounds"); do
    log "$in_flight in flight: round $round of $rounds"
    run "$in_flight" safe; read_index_results+=("$line")
    run "$in_flight" lease_based; lease_results+=("$line")
  done
  print_row() { # LABEL JSON_RESULT ...
    local name
    printf '| %s | %s |' "$in_flight" "$1"
    for name in reads_per_s read_p50_us read_p99_us ops_per_s p50_us; do printf ' %s |' "$(median_field "$name" "${@:2}")"; done
    echo
  }
  print_row ReadIndex "${read_index_results[@]}"
  print_row lease "${lease_results[@]}"
done
