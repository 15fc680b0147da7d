# Replicates maximum-size entries over a link that takes seconds to transfer each.
#
#   large-entry [RATE BYTES]      default: 100mbit 33554432 (half of max_frame_bytes)
#
# Proposes one entry at a time for 40 s. Passes if throughput reaches 80% of the link's capacity and
# no leader steps down.

rate=${1:-100mbit} bytes=${2:-33554432}
begin_case "$bytes bytes over $rate"
one_host
slow "$clients_in" lo "$rate"
start_bench --warmup 0 --seconds 40 --inflight 1 --payload "$bytes"
sleep 41
committed=$(applied) lost=$(lost_leads) carries=$(calc "40 * $(bits "$rate") / 8 / 2 / $bytes" 1)
say "  $committed committed of $carries that the link carries in 40 s, $lost leaders stepped down"
demand "at least 80 % of what the link carries is committed" "$committed > 0 && $committed >= int(0.8 * $carries)"
demand "no leader steps down" "$lost == 0"
