# Resets all connections between the leader and one follower every 50 ms.
#
#   reset-link [SECONDS]      default: 60
#
# 8 clients write continuously. Passes if no leader steps down, no acknowledged write is lost, and
# no write is applied twice.

require ss iproute2

seconds=${1:-60}
begin_case "for $seconds s"
set_up_separate_hosts
start_counter # starts the three members of a replicated counter
leader_id=$(leader)
follower=$((leader_id % 3 + 1)) # members are numbered 1 to 3
reset_connections() { in_namespace "${ns[$leader_id]}" ss -HK state established dst "${host[$follower]%:*}" 2>/dev/null | grep -q .; }
# Retry for up to 5 s, until there is a connection to reset.
retry_for 5 reset_connections || abort "this kernel cannot reset connections (ss -K)"
initial_step_downs=$(count_step_downs)
run_load 8 "$seconds" & load_pid=$!
resets=0
while kill -0 $load_pid 2>/dev/null; do
  reset_connections && resets=$((resets + 1))
  sleep 0.05
done
log_load_results
step_downs=$(($(count_step_downs) - initial_step_downs))
log "  $resets resets; $step_downs leaders stepped down"
check "connections were reset" "$resets > 0"
check_bound "connections were reset more than 5 times per second" "$resets > 5 * $seconds"
check_bound "no leader steps down" "$step_downs == 0"
check_counter # no acknowledged write is lost, and no write is applied twice
