# Drops the traffic between the leader and its followers in one direction for 5 s.
#
#   one-way-link [deaf | mute]      deaf: to the leader; mute: from it; default: both, in turn
#
# Clients can still reach the leader, and 32 of them write continuously. Passes if another member
# acknowledges a write within 5 s, the old leader catches up within 15 s, no acknowledged write is
# lost, and no write is applied twice. `jraft-admin why` must report `asymmetric_partition` or
# `partitioned`: TCP stops sending without ACKs, so both directions may soon stall.

need nft nftables

harm() { # drops only forwarded traffic; clients run on the bridge and are unaffected
  inside "$clients_in" nft -f - <<<"table bridge faults {
    chain forward { type filter hook forward priority 0; ether type ip $([ "$way" = deaf ] && echo oifname || echo iifname) to$1 drop; }
  }"
}
heal() { inside "$clients_in" nft delete table bridge faults; }
[ $# -gt 0 ] || set -- deaf mute
for way in "$@"; do
  begin_case "$way leader"
  three_hosts
  fail_over asymmetric_partition partitioned
done
