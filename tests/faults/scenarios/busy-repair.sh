# Deletes the data of a process with 100 busy groups whose state is on disk, and restarts it.
#
#   busy-repair
#
# Each group keeps its rows in a database, and gets 20 writes of 1 KiB a second throughout. A transfer
# takes 2 s, or up to 4 s with fewer groups. The log of about 12 s is retained for a peer, so
# most groups wait for longer than that. Passes if:
# - While the last groups wait, their leaders compact more entries than they retain for a peer.
# - All members of all groups are healthy again within 300 s, and have the same rows.
# - Each group downloads and loads exactly one snapshot, and saves no copy of its database.
# - Each group acknowledges writes during the repair.

groups=${requested_groups:-100} retained_entries=256
transfer_secs=$(calc "$groups < 50 ? 4 : 200 / $groups" 2)

start_store() { # MEMBER
  ip netns exec "${ns[$1]}" "$programs/disk-store" "$work_dir/data$1" "${host[$1]}" "$peers" --groups "$groups" \
    --set snapshot_log_bytes=65536 --set log_retention_bytes=0 --set log_retention_for_peer_bytes=$((retained_entries * 1024)) \
    --set max_byte_count_per_rpc=32768 --set snapshot_bytes_per_sec="$(calc "256 * 1024 / $transfer_secs")" \
    >>"$work_dir/$1.out" 2>>"$work_dir/$1.err" &
  pid[$1]=$!
}
# Prints a line for each group, from members 1 and 2: the lowest first index, the highest last
# index, the acknowledged writes and the saves. The last column is the loads of member 3.
status() {
  paste "$work_dir"/data{1,2}/status <(count_by_group 'saved snapshot' {1,2}.err) <(count_by_group 'installed snapshot' 3.err) 2>/dev/null |
    awk '{print ($1 < $4 ? $1 : $4), ($2 > $5 ? $2 : $5), $3 + $6, $7, $8}'
}
count_by_group() { # MESSAGE LOG...
  (cd "$work_dir" && grep -sh "$@") | grep -o 'store-[0-9]*' |
    awk -F- -v groups="$groups" '{count[$2]++} END {for (i = 0; i < groups; i++) print count[i] + 0}'
}
# Prints `status`, followed by its values before the restart in columns 6 to 10.
status_with_baseline() { status | paste - "$work_dir/before"; }
count_groups() { status_with_baseline | awk "$1" | wc -l; } # AWK_CONDITION
has_groups() { [ "$(count_groups "$2")" -ge "$1" ]; } # MIN_COUNT CONDITION

begin_case "busy repair"
set_up_shared_host
: >"$work_dir/before"
for i in 1 2 3; do start_store "$i"; done
check_within 120 "the logs are compacted" has_groups "$groups" '$1 > 256' || end_job_with_logs
kill_member 3
rm -rf "$work_dir/data3"
mv "$work_dir/3.err" "$work_dir/3.before.out"
sleep 3
status >"$work_dir/before"

start=$EPOCHREALTIME
start_store 3
check_within 300 "three quarters of the groups load a snapshot" has_groups $((groups * 3 / 4)) '$5 > 0'
# Both counts come from one sample, because a transfer can end between two samples.
read -r waiting compacted < <(status_with_baseline | awk -v retained="$retained_entries" \
  '$5 == 0 {waiting++; compacted += ($1 > $7 + retained)} END {print waiting + 0, compacted + 0}')
check_bound "groups that still wait after $(seconds_since "$start") s: $waiting; compacted past the retention: $compacted" \
  "$waiting > 0 && $compacted == $waiting"
check_within 300 "all members are healthy" is_healthy "$peers"
log "  repair time: $(seconds_since "$start") s"
# A group that needs a second snapshot shows that at its next checkpoint.
sleep 10

log "  groups by snapshots loaded: $(status | awk '{print $5}' | sort -n | uniq -c | awk '{printf "%s with %s; ", $1, $2}')"
check "each group loads a snapshot" "$(count_groups '$5 > 0') == $groups"
# An election or a slow transfer can make a group start over.
check_bound "each group loads only one snapshot" "$(count_groups '$5 == 1') == $groups"
check "no group saves a copy" "$(count_groups '$4 == $9') == $groups"
downloads=$(grep -c 'fetching snapshot' "$work_dir/3.err")
check_bound "each group starts one download: $downloads" "$downloads == $groups"
writes=$(status_with_baseline | awk '{sum += $3 - $8} END {print sum}')
check "each group acknowledges writes" "$(count_groups '$3 > $8') == $groups"
check_bound "each group acknowledges more than $retained_entries writes: $(calc "$writes / $(seconds_since "$start")") a second in total" \
  "$(count_groups "\$3 - \$8 > $retained_entries") == $groups"
has_equal_rows() { admin_all "$peers" check-hash >"$work_dir/hash.out" 2>&1; }
check_within 120 "all members have the same rows" has_equal_rows
