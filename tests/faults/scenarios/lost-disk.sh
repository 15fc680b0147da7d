# Deletes the data of a process with 1,000 groups under load, and restarts it.
#
#   lost-disk [MAX_MIB]      default: 256
#
# The other members have compacted their logs, so each group must send a snapshot. 256 clients write
# continuously, and no administrator intervenes. Passes if:
# - All members of all groups are healthy again within 120 s, and the process has installed a
#   snapshot for each group.
# - No leader steps down during the repair, and no process ever uses more than MAX_MIB of memory.
# - All groups acknowledge writes after another process is killed, which needs the repaired one.
# - No acknowledged write is lost, and no write is applied twice.

groups=${requested_groups:-1000} max_mib=${1:-256}
peak_mib() { awk '/^VmHWM/ {print int($2 / 1024)}' "/proc/${pid[$1]}/status"; } # MEMBER
count_snapshots() { find "$work_dir/data$1" -name 'snapshot_[0-9]*' -printf '%h\n' | sort -u | wc -l; } # MEMBER: prints how many groups have one

begin_case "lost disk"
set_up_shared_host
start_counter --set log_retention_bytes=0
start_load 256
sleep 3
victim=$(leader)
others=$(peers_except "$victim")
kill_member "$victim"
rm -rf "$work_dir/data$victim"
check_within 10 "every group acknowledges a write" add "$others" 2000
for i in 1 2 3; do
  [ "$i" = "$victim" ] && continue
  # The exit status is 1, because one process is down.
  admin_all "$others" snapshot "${host[$i]}" >"$work_dir/admin.out" 2>&1
  grep -q "^saved a snapshot of $groups group" "$work_dir/admin.out" ||
    fail "cannot take snapshots: $(head -2 "$work_dir/admin.out")"
done

step_downs=$(count_step_downs)
start_server "$victim"
check_within 120 "all members are healthy" is_healthy "$peers"
check "a snapshot is installed for each group: $(count_snapshots "$victim")" "$(count_snapshots "$victim") == $groups"
step_downs=$(($(count_step_downs) - step_downs))
check_bound "no leader steps down during the repair: $step_downs" "$step_downs == 0"
for i in 1 2 3; do
  check "member $i uses at most $max_mib MiB: $(peak_mib "$i") MiB" "$(peak_mib "$i") + 0 <= $max_mib"
done

second=$((victim % 3 + 1))
kill_member "$second"
check_within 10 "without member $second, every group acknowledges a write" add "$(peers_except "$second")" 2000
stop_load
check_counter
