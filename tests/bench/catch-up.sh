#!/bin/bash
# Measures write latency while an empty member installs a snapshot, at half of the maximum load.
#
#   tests/bench/catch-up.sh [MIB]      state size in MiB; default: 1024
#
# Runs three local processes with 16-byte proposals and fsync enabled. The script measures the
# maximum throughput, then the latency at half that rate. It then starts a new group without its
# third member, waits until the log is compacted, and measures again while that member catches up.
#
# Requires Rust, and disk space for seven times the state size. Takes 4 minutes; keep the machine
# idle. Environment variables, with their defaults:
#   IN_FLIGHT (1024)   maximum number of proposals in flight
#   RATE (100000000)   rate limit of the snapshot transfer in bytes per second, or 0 for none. The
#                      default sets a limit because the members share a disk and CPUs.
set -u
cd "$(dirname "$0")/../.." || exit 2
# The library defines $programs (the directory of the binaries), `stop SIGNAL` (kills $pids and
# removes $data), and `median_field NAME JSON` (for a single result, prints the field NAME).
. tests/interop/lib.sh
case ${1:-} in
  -h | --help) print_help tests/bench/catch-up.sh; exit ;;
esac
mib=${1:-1024} in_flight=${IN_FLIGHT:-1024} snapshot_rate_limit=${RATE:-100000000}
ports=(19291 19292 19293)
peers=$(printf ',127.0.0.1:%s' "${ports[@]}"); peers=${peers:1}
data="" pids=()
trap 'stop -KILL; exit 130' INT TERM

start() { # PORT ARGUMENT ...
  "$programs/jraft-bench" --self "127.0.0.1:$1" --peers "$peers" --data "$data/$1" --sync true --inflight "$in_flight" \
    "${@:2}" >"$data/$1.out" 2>"$data/$1.err" &
  pids+=($!)
}
wait_for_result() { # SECONDS: waits at most that long for the leader's JSON result, and prints it
  for _ in $(seq 1 $(($1 * 5))); do
    grep -hs ops_per_s "$data"/*.out && return
    sleep 0.2
  done
  log "no result: $(tail -qn 1 "$data"/*.err)"; stop -KILL; exit 1
}
print_row() { # LABEL JSON_RESULT
  echo "| $1 | $(median_field ops_per_s "$2") | $(median_field p50_us "$2") | $(median_field p99_us "$2") | $(($(median_field peak_rss_kib "$2") / 1024)) |"
}

build_rust
echo "| three processes, 16 bytes, $in_flight in flight | ops/s | p50 us | p99 us | peak memory of the leader, MiB |"
echo "| - | -: | -: | -: | -: |"
data=$(new_dir catch-up)
for port in "${ports[@]}"; do start "$port" --warmup 2 --seconds 10; done
result=$(wait_for_result 60); stop -TERM
print_row "maximum load" "$result"
half_load_ops_per_s=$(($(median_field ops_per_s "$result") / 2))

data=$(new_dir catch-up)
for port in "${ports[@]}"; do start "$port" --warmup 2 --seconds 40 --rate "$half_load_ops_per_s"; done
result=$(wait_for_result 80); stop -TERM
print_row "half load" "$result"

log "running two members until a snapshot of $mib MiB has compacted the log"
data=$(new_dir catch-up)
args=(--warmup 60 --seconds 40 --rate "$half_load_ops_per_s" --snapshot-secs 25 --state-mib "$mib" --set log_retention_bytes=0
  --set "snapshot_bytes_per_sec=$snapshot_rate_limit")
for port in "${ports[@]:0:2}"; do start "$port" "${args[@]}"; done
sleep 62 # the warmup takes 60 s, so the third member starts just after the measurement begins
late_port=${ports[2]} start_ns=$(date +%s%N)
start "$late_port" "${args[@]}"
until compgen -G "$data/$late_port/snapshot/*/snapshot_*" >/dev/null || [ $(($(date +%s%N) - start_ns)) -gt 120000000000 ]; do sleep 0.1; done
install_ms=$((($(date +%s%N) - start_ns) / 1000000))
result=$(wait_for_result 120)
print_row "half load, while the third member installs $mib MiB" "$result"
echo
echo "The third member received its first snapshot after $install_ms ms. Snapshots installed: $(grep -c 'installed snapshot' "$data/$late_port.err")."
stop -TERM
