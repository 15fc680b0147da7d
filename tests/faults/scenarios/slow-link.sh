# Overloads a bandwidth-limited loopback interface that all three members share.
#
#   slow-link [RATE IN_FLIGHT PAYLOAD]      example: slow-link 100mbit 1024 16384
#
# Without arguments, runs these cases:
# - 100 Mbit/s and 1 Gbit/s, with 1,024 proposals of 1 KiB or 16 KiB in flight
# - 100 Mbit/s, with 64 proposals of 1 MiB
# - 10 Mbit/s, with 1,024 proposals of 1 KiB
#
# Each case measures for $SECONDS_OF_LOAD (default: 60) after a 5 s warm-up. Passes if no leader
# steps down and throughput reaches 90% of the link's capacity. Each entry crosses the link twice.

slow_link() { # RATE IN_FLIGHT PAYLOAD
  local seconds=${SECONDS_OF_LOAD:-60} from start rate carries lost
  begin_case "$1 with $2 open of $3 bytes"
  one_host
  slow "$clients_in" lo "$1"
  start_bench --warmup 5 --seconds "$seconds" --inflight "$2" --payload "$3"
  sleep 6
  from=$(applied) start=$EPOCHREALTIME
  sleep "$seconds"
  rate=$(calc "($(applied) - $from) / ($EPOCHREALTIME - $start)" 1)
  lost=$(lost_leads)
  carries=$(calc "$(bits "$1") / 8 / 2 / ($3 + $ENTRY_OVERHEAD)" 1)
  say "  $rate committed/s of $carries that the link carries, $lost leaders stepped down"
  demand "no leader steps down" "$lost == 0"
  explained bench none
  demand "at least 90 % of what the link carries is committed" "$rate >= 0.9 * $carries"
}
ENTRY_OVERHEAD=24 # protocol overhead per entry, in bytes

if [ $# = 3 ]; then
  slow_link "$@"
else
  for open_and_payload in "1024 1024" "1024 16384"; do
    slow_link 100mbit $open_and_payload
    slow_link 1gbit $open_and_payload
  done
  slow_link 100mbit 64 1048576
  slow_link 10mbit 1024 1024
fi
