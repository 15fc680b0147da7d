# Overloads a bandwidth-limited loopback interface that all three members share.
#
#   slow-link [RATE IN_FLIGHT PAYLOAD]      example: slow-link 100mbit 1024 16384
#
# Without arguments, runs these cases:
# - 100 Mbit/s and 1 Gbit/s, with 1,024 proposals of 1 KiB or 16 KiB in flight
# - 100 Mbit/s, with 64 proposals of 1 MiB
# - 10 Mbit/s, with 1,024 proposals of 1 KiB
#
# Each case measures for $LOAD_SECONDS (default: 60) after a 5 s warm-up. Passes if no leader
# steps down and throughput reaches 90% of the link's capacity. Each entry crosses the link twice,
# once to each follower, so the capacity is half of the link's rate.

slow_link() { # RATE IN_FLIGHT PAYLOAD
  local seconds=${LOAD_SECONDS:-60} applied_at_start start rate capacity step_downs
  begin_case "$1 with $2 proposals of $3 bytes in flight"
  set_up_shared_host # runs all members in the network namespace $client_ns
  limit_rate "$client_ns" lo "$1"
  start_bench --warmup 5 --seconds "$seconds" --inflight "$2" --payload "$3"
  sleep 6
  applied_at_start=$(applied) start=$EPOCHREALTIME
  sleep "$seconds"
  rate=$(calc "($(applied) - $applied_at_start) / ($EPOCHREALTIME - $start)" 1)
  step_downs=$(count_step_downs)
  capacity=$(calc "$(bits_per_second "$1") / 8 / 2 / ($3 + $ENTRY_OVERHEAD)" 1)
  log "  $rate committed/s (link capacity: $capacity); $step_downs leaders stepped down"
  check_bound "no leader steps down" "$step_downs == 0"
  check_cause bench none # `jraft-admin why` must report no leader change in the group "bench"
  check "entries are committed" "$rate > 0"
  check_bound "throughput reaches 90% of the link's capacity" "$rate >= 0.9 * $capacity"
}
ENTRY_OVERHEAD=24 # protocol overhead per entry, in bytes

if [ $# = 3 ]; then
  slow_link "$@"
else
  for in_flight_and_payload in "1024 1024" "1024 16384"; do
    slow_link 100mbit $in_flight_and_payload
    slow_link 1gbit $in_flight_and_payload
  done
  slow_link 100mbit 64 1048576
  slow_link 10mbit 1024 1024
fi
