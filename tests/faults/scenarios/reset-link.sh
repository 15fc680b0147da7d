# Resets all connections between the leader and one follower every 50 ms.
#
#   reset-link [SECONDS]      default: 60
#
# 8 clients write continuously. Passes if no leader steps down, no acknowledged write is lost, and
# no write is applied twice.

need ss iproute2

seconds=${1:-60}
begin_case "for $seconds s"
three_hosts
start_counter
lead=$(leader) other=$(leader | awk '{print $1 % 3 + 1}')
reset() { inside "${ns[$lead]}" ss -HK state established dst "${host[$other]%:*}" 2>/dev/null | grep -q .; }
within 5 reset || abort "this system cannot end connections (ss -K)"
before=$(lost_leads)
load 8 "$seconds" & loader=$!
resets=0
while kill -0 $loader 2>/dev/null; do
  reset && resets=$((resets + 1))
  sleep 0.05
done
count_load
lost=$(($(lost_leads) - before))
say "  $resets resets; $lost leaders stepped down"
demand "connections were reset all the time" "$resets > 5 * $seconds"
demand "no leader steps down" "$lost == 0"
promises_are_kept
