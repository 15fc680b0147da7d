# Limits the bandwidth of one follower's link.
#
#   slow-follower [RATE]      default: 10mbit
#
# Keeps 1,024 proposals of 1 KiB in flight, and applies the limit halfway through. Passes if no
# leader steps down, every pause in commits is shorter than 1 s, and throughput stays at or above
# 80% of its earlier level. The 20% margin allows for other load on the machine.

link_rate=${1:-10mbit}
begin_case "$link_rate for one follower"
set_up_separate_hosts
start_bench --warmup 1 --seconds 45 --inflight 1024 --payload 1024
leader_id=$(leader) follower_id=$((leader_id % 3 + 1))
sleep 4
# `applied [MEMBER]` prints the number of applied entries, by default the maximum over all members.
commit_rate() { # SECONDS: prints the commits per second over that interval
  local initial_count start=$EPOCHREALTIME; initial_count=$(applied)
  sleep "$1"; calc "($(applied) - $initial_count) / ($EPOCHREALTIME - $start)"
}
rate_before=$(commit_rate 15)
# Limit both directions: the bridge's interface to the follower (to1, to2 or to3), and the
# follower's own interface. $client_ns is the bridge's network namespace, ${ns[N]} is member N's.
limit_rate "$client_ns" "to$follower_id" "$link_rate"
limit_rate "${ns[$follower_id]}" eth0 "$link_rate"
start_time=$(date +%T.%3N) rate_after=$(commit_rate 20) stall=$(longest_stall "$start_time") step_downs=$(count_step_downs)
log "  $rate_before committed/s before, $rate_after with the slow link; longest pause $stall s; $step_downs leaders stepped down"
log "  the follower has applied $(applied "$follower_id") of $(applied)"
check "entries are committed" "$rate_after > 0"
check_bound "throughput stays at 80% or more" "$rate_after >= 0.8 * $rate_before"
check_bound "every pause in commits is shorter than 1 s" "$stall < 1"
check_bound "no leader steps down" "$step_downs == 0"
