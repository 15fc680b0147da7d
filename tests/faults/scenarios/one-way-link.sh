# The leader hears the other members no more, or they do not hear it, for 5 s. Clients still reach it.
#
#   one-way-link [deaf | mute]      default: one after the other
#
# 32 clients add all the time. Demands: another member acknowledges within 5 s; the victim catches up within 15 s;
# nothing acknowledged is lost, nothing is applied twice; `jraft-admin why` says `asymmetric_partition` or `partitioned`:
# TCP sends nothing new into a line without acknowledgements, so soon neither side may hear the other.

need nft nftables

harm() { # the bridge forwards between members; clients sit at the bridge itself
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
