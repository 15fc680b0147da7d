# Runs members over high-latency links, with a round-trip time of 250 ms.
#
#   far-away [ROUND_TRIP_MS]      default: 250
#
# Keeps 1,024 proposals of 1 KiB in flight for 30 s. Passes if 88% of that window commits per round
# trip (3,600 per second at 250 ms) and no leader steps down. The delay is emulated in user space,
# so the result is "not tested" if machine load adds 100 ms or more.

need python3 python3; need ping iputils-ping

far() { # MEMBER ONE_WAY_MS: delays its link to the bridge, in a high-priority process
  local bridge=far$1 a=a$1 b=b$1 device
  inside "$clients_in" ip link add "$bridge" type bridge
  for device in "$a" "$b"; do
    inside "$clients_in" ip tuntap add "$device" mode tap
    inside "$clients_in" ip link set "$device" txqueuelen 10000 # fits a full window
  done
  inside "$clients_in" ip link set "to$1" master "$bridge"
  inside "$clients_in" ip link set "$a" master "$bridge"
  inside "$clients_in" ip link set "$b" master net
  for device in "$bridge" "$a" "$b"; do inside "$clients_in" ip link set "$device" up; done
  inside "$clients_in" nice -n -15 python3 "$here/wire.py" "$2" "$a" "$b" 2>"$work/wire$1.err" &
}

begin_case "a round trip of ${1:-250} ms"
three_hosts
for i in 1 2 3; do far "$i" "$(calc "${1:-250} / 4" 1)"; done # a round trip has four delays
sleep 1
inside "${ns[1]}" ping -c 2 10.77.0.2 >/dev/null # warms up the ARP cache
trip=$(inside "${ns[1]}" ping -c 5 -i 0.3 10.77.0.2 | awk -F/ '/^rtt/ {print $5}')
[ -n "$trip" ] || abort "the wires carry nothing: $(cat "$work"/wire?.err)"
start_bench --warmup 5 --seconds 30 --inflight 1024 --payload 1024
sleep 7
inside "${ns[1]}" ping -q -i 0.2 -w 28 10.77.0.2 >"$work/ping.out" & pinger=$!
from=$(applied) start=$EPOCHREALTIME
sleep 28
rate=$(calc "($(applied) - $from) / ($EPOCHREALTIME - $start)") lost=$(lost_leads) wanted=$(calc "0.88 * 1024000 / $trip")
wait "$pinger"
longest=$(awk -F/ '/^rtt/ {print $6}' "$work/ping.out")
say "  $rate committed/s with round trips of $trip ms, $longest at most; $lost leaders stepped down"
[ "${longest%.*}" -lt $((${trip%.*} + 100)) ] || abort "this machine is too busy to be a wire"
demand "at least $wanted committed/s" "$rate >= $wanted"
demand "no leader steps down" "$lost == 0"
