# Runs members over high-latency links, with a round-trip time of 250 ms.
#
#   high-latency [ROUND_TRIP_MS]      default: 250
#
# Keeps 1,024 proposals of 1 KiB in flight for 30 s. At best, 1,024 proposals commit per round
# trip. The test passes if it reaches 88% of that rate (3,600 per second at 250 ms) and no leader
# steps down. The delay is emulated in user space, so a busy machine can increase it. The rate is
# meaningful only if no round trip takes 100 ms longer than at the start, which is checked too.

require ping iputils-ping

begin_case "round-trip time of ${1:-250} ms"
set_up_separate_hosts
set_round_trip "${1:-250}"
in_namespace "${ns[1]}" ping -c 2 10.77.0.2 >/dev/null # warms up the ARP cache
round_trip=$(in_namespace "${ns[1]}" ping -c 5 -i 0.3 10.77.0.2 | awk -F/ '/^rtt/ {print $5}')
[ -n "$round_trip" ] || abort "the delayed links deliver no packets: $(cat "$work_dir"/link?.err)"
start_bench --warmup 5 --seconds 30 --inflight 1024 --payload 1024
sleep 7
in_namespace "${ns[1]}" ping -q -i 0.2 -w 28 10.77.0.2 >"$work_dir/ping.out" & ping_pid=$!
initial_applied_count=$(applied) start=$EPOCHREALTIME
sleep 28
rate=$(calc "($(applied) - $initial_applied_count) / ($EPOCHREALTIME - $start)") step_downs=$(count_step_downs) min_rate=$(calc "0.88 * 1024000 / $round_trip")
wait "$ping_pid"
max_round_trip=$(awk -F/ '/^rtt/ {print $6}' "$work_dir/ping.out")
log "  $rate committed/s at a round-trip time of $round_trip ms (maximum $max_round_trip); $step_downs leaders stepped down"
check "entries are committed" "$rate > 0"
check_bound "the emulated delay grows by less than 100 ms" "int($max_round_trip) < int($round_trip) + 100"
check_bound "at least $min_rate committed/s" "$rate >= $min_rate"
check_bound "no leader steps down" "$step_downs == 0"
