# Replaces a dead process in all of its 100 groups, with one `jraft-admin` command.
#
# Clients write continuously. Passes if the command succeeds, all members are then healthy, and all
# groups acknowledge writes after a second of the original processes is killed. No acknowledged
# write may be lost, and no write applied twice.

groups=${requested_groups:-100}

begin_case "dead process"
set_up_shared_host
start_counter
start_load "$((groups < 256 ? groups : 256))"
sleep 2
victim=$(leader)
others=$(peers_except "$victim")
kill_member "$victim"
check_within 10 "every group acknowledges a write" add "$others" 2000

# With `-` as its initial members, a process waits until it is added.
ns[4]=$client_ns host[4]=127.0.0.1:9084
peers=- start_server 4
check_within 20 "the new process starts" grep -qs ^ready "$work_dir/4.out" || end_job_with_logs
start=$EPOCHREALTIME
admin_all "$others" replace "${host[$victim]}" "${host[4]}" >"$work_dir/admin.out" 2>&1
status=$?
check "jraft-admin succeeds, after $(seconds_since "$start") s: $(tail -1 "$work_dir/admin.out")" "$status == 0"
peers=$others,${host[4]}
check_within 15 "all members are healthy" is_healthy "$peers"

second=$((victim % 3 + 1))
kill_member "$second"
check_within 10 "without member $second, every group acknowledges a write" add "$(peers_except "$second")" 2000
stop_load
check_within 15 "the new process has all writes" has_caught_up_to 4 "$(acked_sums)"
check_counter
