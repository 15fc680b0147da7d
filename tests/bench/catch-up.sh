#!/bin/bash
# Measures write latency while an empty member installs a snapshot, at half of the maximum load.
#
#   tests/bench/catch-up.sh [MIB]      state size in MiB; default: 1024
#
# Runs three local processes with 16-byte proposals and fsync enabled. The script measures the
# maximum throughput, then the latency at half that rate. It then starts a new group without its
# third member, waits until the log is compacted, and measures again while that member catches up.
#
# Requires Rust, and disk space for seven times the state. Takes 4 minutes; keep the machine idle.
# Environment:
#   OPEN (1024)        maximum number of proposals in flight
#   RATE (100000000)   snapshot_bytes_per_sec, since the members share a disk and CPUs; 0: no limit
set -u
cd "$(dirname "$0")/../.." || exit 2
. tests/interop/lib.sh
case ${1:-} in
  -h | --help) help_of tests/bench/catch-up.sh; exit ;;
esac
mib=${1:-1024} open=${OPEN:-1024} limit=${RATE:-100000000}
ports=(19291 19292 19293)
peers=$(printf ',127.0.0.1:%s' "${ports[@]}"); peers=${peers:1}
data="" pids=()
trap 'stop -KILL; exit 130' INT TERM

start() { # PORT ARGUMENT ...
  "$programs/jraft-bench" --self "127.0.0.1:$1" --peers "$peers" --data "$data/$1" --sync true --inflight "$open" \
    "${@:2}" >"$data/$1.out" 2>"$data/$1.err" &
  pids+=($!)
}
result() { # SECONDS: waits at most that long for the leader's JSON result, and prints it
  for _ in $(seq 1 $(($1 * 5))); do
    grep -hs ops_per_s "$data"/*.out && return
    sleep 0.2
  done
  say "no result: $(tail -qn 1 "$data"/*.err)"; stop -KILL; exit 1
}
row() { # LABEL LINE
  echo "| $1 | $(of ops_per_s "$2") | $(of p50_us "$2") | $(of p99_us "$2") | $(($(of peak_rss_kib "$2") / 1024)) |"
}

build_ours
echo "| three processes, 16 bytes, $open open | ops/s | p50 us | p99 us | peak memory of the leader, MiB |"
echo "| - | -: | -: | -: | -: |"
data=$(new_folder catch-up)
for port in "${ports[@]}"; do start "$port" --warmup 2 --seconds 10; done
line=$(result 60); stop -TERM
row "as fast as it goes" "$line"
rate=$(($(of ops_per_s "$line") / 2))

data=$(new_folder catch-up)
for port in "${ports[@]}"; do start "$port" --warmup 2 --seconds 40 --rate "$rate"; done
line=$(result 80); stop -TERM
row "half of that" "$line"

say "two members write until a snapshot of $mib MiB has replaced the start of the log"
data=$(new_folder catch-up)
with=(--warmup 60 --seconds 40 --rate "$rate" --snapshot-secs 25 --state-mib "$mib" --set log_retention_bytes=0
  --set "snapshot_bytes_per_sec=$limit")
for port in "${ports[@]:0:2}"; do start "$port" "${with[@]}"; done
sleep 62
late=${ports[2]} began=$(date +%s%N)
start "$late" "${with[@]}"
until compgen -G "$data/$late/snapshot/snapshot_*" >/dev/null || [ $(($(date +%s%N) - began)) -gt 120000000000 ]; do sleep 0.1; done
installed=$((($(date +%s%N) - began) / 1000000))
line=$(result 120)
row "half, while the third member installs $mib MiB" "$line"
echo
echo "The third member had the snapshot after $installed ms, and installed $(grep -c 'installed snapshot; last' "$data/$late.err")."
stop -TERM
