# Drops the traffic between the leader and its followers in one direction for 5 s.
#
#   one-way-link [inbound | outbound]      as seen by the leader; default: both, in turn
#
# Clients can still reach the leader, and 32 of them write continuously. Passes if another member
# acknowledges a write within 5 s, the old leader catches up within 15 s, no acknowledged write is
# lost, and no write is applied twice. `jraft-admin why` must report `asymmetric_partition` or
# `partitioned`. Both are correct, because dropping one direction also drops the TCP ACKs of the
# other, which then soon stalls too.

require nft nftables

inject_fault() { # MEMBER: drops only forwarded traffic; clients run on the bridge and are unaffected
  local bridge_port="to$1" # the bridge's interface to the member's host
  in_namespace "$client_ns" nft -f - <<<"table bridge faults {
    chain forward { type filter hook forward priority 0; ether type ip $([ "$direction" = inbound ] && echo oifname || echo iifname) $bridge_port drop; }
  }"
}
remove_fault() { in_namespace "$client_ns" nft delete table bridge faults; }
[ $# -gt 0 ] || set -- inbound outbound
for direction in "$@"; do
  begin_case "$direction traffic dropped"
  set_up_separate_hosts
  # `run_failover` calls `inject_fault` on the leader, and `remove_fault` 5 s later. Its arguments
  # are the causes that `jraft-admin why` may report.
  run_failover asymmetric_partition partitioned
done
