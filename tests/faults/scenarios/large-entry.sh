# Replicates maximum-size entries over a slow link, on which each entry takes seconds to transfer.
#
#   large-entry [RATE BYTES]      default: 100mbit 33554432 (half of max_frame_bytes)
#
# Proposes one entry at a time for 40 s. Passes if throughput reaches 80% of the link's capacity and
# no leader steps down.

rate=${1:-100mbit} bytes=${2:-33554432}
begin_case "$bytes bytes over $rate"
set_up_shared_host # all members share the loopback interface of the network namespace $client_ns
limit_rate "$client_ns" lo "$rate"
start_bench --warmup 0 --seconds 40 --inflight 1 --payload "$bytes"
sleep 41
# The capacity is in entries per 40 s. Each entry crosses the link twice, once per follower.
capacity=$(calc "40 * $(bits_per_second "$rate") / 8 / 2 / $bytes" 1) # with one decimal place
committed=$(applied) # the highest number of entries that any member has applied
step_downs=$(count_step_downs)
log "  $committed entries committed in 40 s (link capacity: $capacity); $step_downs leaders stepped down"
check "entries are committed" "$committed > 0"
check_bound "throughput reaches 80% of the link's capacity" "$committed >= int(0.8 * $capacity)"
check_bound "no leader steps down" "$step_downs == 0"
