# Limits the bandwidth of one follower's link.
#
#   slow-follower [RATE]      default: 10mbit
#
# Keeps 1,024 proposals of 1 KiB in flight, and applies the limit halfway through. Passes if no
# leader steps down, every pause in commits is shorter than 1 s, and throughput stays at or above
# 80% of its earlier level. The margin allows for other load on the machine.

rate=${1:-10mbit}
begin_case "$rate for one follower"
three_hosts
start_bench --warmup 1 --seconds 45 --inflight 1024 --payload 1024
lead=$(leader) victim=$((lead % 3 + 1))
sleep 4
speed() { # SECONDS: prints the commits per second over that interval
  local from start=$EPOCHREALTIME; from=$(applied)
  sleep "$1"; calc "($(applied) - $from) / ($EPOCHREALTIME - $start)"
}
before=$(speed 15)
slow "$clients_in" "to$victim" "$rate"
slow "${ns[$victim]}" eth0 "$rate"
clock=$(date +%T.%3N) after=$(speed 20) stall=$(longest_stall "$clock") lost=$(lost_leads)
say "  $before committed/s before, $after with the slow link; longest pause $stall s; $lost leaders stepped down"
say "  the follower has applied $(applied "$victim") of $(applied)"
demand "at least 80 % of the commits of before" "$after >= 0.8 * $before"
demand "commits never pause for a second" "$stall < 1"
demand "no leader steps down" "$lost == 0"
