# Keeps the counter in a database, and kills processes, cuts the power and fills its disk.
#
#   on-disk [rows | sqlite] [kill | power-loss | lost | backup | full-disk]      default: all, in turn
#
# Clients write continuously, and retry. In each case, every write must be applied exactly once and
# get the right reply, and the members must end with the same rows. In addition:
# - kill (100 SIGKILLs of one member or of all), power-loss (5 power cuts of all members): all
#   members are healthy within 20 s of each restart, and none reports a loss of data.
# - lost: a member whose database or data directory is deleted is repaired. If all databases are
#   missing there is no leader, and nothing is lost once they are back.
# - backup: a backup that is taken under load restores all rows, and a checkpoint is rejected.
# - full-disk: the group continues if one disk is full. If all are, it rejects writes and serves
#   reads. No member needs a restart.
#
# Half of the restarts disable periodic checkpoints, so that databases are also ahead of theirs.

require python3 python3
[ "$groups" = 1 ] || abort "this scenario supports only one group"

random_pause() { sleep "0.$((RANDOM % 10))$((RANDOM % 10))"; }
restart() { local i; for i in "$@"; do start_server "$i" $( ((RANDOM % 2)) && echo --set snapshot_interval_secs=3600); done; } # MEMBER...
stop_all() { kill -TERM "${pid[@]}"; wait "${pid[@]}"; }
check_healthy() { # OCCASION
  check_within 20 "$1, all members are healthy" is_healthy "$peers" && return
  log "  $(cat "$work_dir/status.out")"
  return 1
}

check_writes() {
  local acked
  stop_load
  acked=$(load_field acked)
  check "no write is rejected or has an unknown outcome" "$acked > 0 && $(load_field unknown) + $(load_field failed) == 0"
  check "the replies are the numbers from 1 to $acked" \
    "$(load_field reply_sum) == $acked * ($acked + 1) / 2 && $(load_field non_monotonic) == 0"
  check_counter
  check_within 20 "all members have the same rows" has_equal_states
  log "  snapshots installed: $(count_lines 'installed snapshot')"
}
check_no_data_loss() { check "no member reports a loss of data" "$(count_lines 'lost (its )?data|data loss|corrupt|database is lost') == 0"; }

case_kill() {
  local kills=0 victims i
  while [ "$kills" -lt 100 ]; do
    random_pause
    case $((RANDOM % 5)) in 0) victims=(1 2 3) ;; 1 | 2) victims=("$(current_leader || echo 1)") ;; *) victims=($((1 + RANDOM % 3))) ;; esac
    for i in "${victims[@]}"; do kill -KILL "${pid[$i]}"; done
    for i in "${victims[@]}"; do wait "${pid[$i]}"; done 2>/dev/null
    ((RANDOM % 4)) || random_pause
    restart "${victims[@]}"
    kills=$((kills + ${#victims[@]}))
    check_healthy "after $kills kills" || break
  done 2> >(grep -v Killed >&2)
  check_no_data_loss
  check_writes
}
case_power-loss() {
  local round
  for round in 1 2 3 4 5; do
    sleep "$((1 + RANDOM % 3)).$((RANDOM % 10))"
    log "  power cut $round"
    cut_power
    restart 1 2 3
    check_within 20 "all members are healthy" is_healthy "$peers"
  done
  check_no_data_loss
  check_writes
}
# Members that have the same warning share a line.
reports_lost_databases() {
  local i warnings
  warnings=$(admin status | grep 'database is lost or stale')
  for i in 1 2 3; do
    [[ $warnings == *"${host[$i]}"* ]] || return 1
  done
}
case_lost() {
  local i
  sleep 3 # for a checkpoint
  kill_member 1
  rm -r "$work_dir/data1/node/database"
  restart 1
  check_within 20 "the member without its database is repaired" is_healthy "$peers"
  kill_member 2
  rm -r "$work_dir/data2/node"
  restart 2
  check_within 20 "the wiped member is repaired" is_healthy "$peers"
  # A member that has applied nothing since its snapshot would rebuild its database from that. Each
  # member applies the entry of the hash check, and therefore saves a checkpoint when it stops.
  check_within 20 "all members have the same rows" has_equal_states
  stop_all
  for i in 1 2 3; do mv "$work_dir/data$i"/{node/database,aside}; done
  restart 1 2 3
  check_within 2 "without databases, \`status\` names the cause for each member" reports_lost_databases
  sleep 2
  reports_lost_databases
  check "no member continues without its database" "$? == 0"
  stop_all
  for i in 1 2 3; do rm -r "$work_dir/data$i/node/database"; mv "$work_dir/data$i"/{aside,node/database}; done
  restart 1 2 3
  check_writes
}
case_backup() {
  local before after restored status
  sleep 3
  before=$(client "$peers" get)
  admin backup "$work_dir/backup" >/dev/null
  check "the backup succeeds" "$? == 0"
  after=$(client "$peers" get)
  check_writes
  stop_all
  mv "$work_dir"/data2/node/snapshot/*-counter/checkpoint_* "$work_dir/checkpoint"
  rm -r "$work_dir"/data?/node
  start_server 1 --recover-from "$work_dir/checkpoint"
  wait "${pid[1]}"
  status=$?
  check "a checkpoint is rejected as a backup" "$status == 1 && $(count_lines 'is a checkpoint') == 1"
  restart_all --recover-from "$work_dir/backup"
  restored=$(client "$peers" get)
  check "the restored counter, $restored, is between $before and $after" "$before <= $restored && $restored <= $after"
  admin backup "$work_dir/second-backup" >/dev/null
  cmp "$work_dir/backup/database" "$work_dir/second-backup/database"
  check "the restored database has the rows of the backup, at least 22 bytes for each addition" \
    "$? == 0 && $restored * 22 <= $(stat -c %s "$work_dir/backup/database")"
  add "$peers" 10000
  check_healthy "after the restore"
  stop_all
  start_server 1 --recover-from "$work_dir/backup"
  check_within 10 "a restart with the same option restores nothing" grep -qs 'nothing was restored' "$work_dir/1.err"
  stop_all
  restart_all
  check "a restart without it keeps later writes" "$(client "$peers" get) + 0 == $restored + 1"
  check_within 20 "all members have the same rows" has_equal_states
}
fill_disk() { cat /dev/zero >>"$work_dir/data$1/other" 2>/dev/null; } # MEMBER
rejects_writes() { ! add "$peers" 2000 && grep -q ENOSPC "$work_dir/client.err"; }
counter_exceeds() { [ "$(read_counter "$1")" -gt "$2" ]; } # PEERS VALUE
case_full-disk() {
  local before i
  # The later rounds take the space that the member has released.
  for i in 1 2 3; do fill_disk 1; sleep 3; done
  check "the member reports the full disk" "$(count_lines min_free_disk_bytes) > 0"
  before=$(read_counter "$(peers_except 1)")
  check_within 2 "the group continues" counter_exceeds "$(peers_except 1)" "$before"
  rm "$work_dir/data1/other"
  check_within 40 "without a restart, all members are healthy" is_healthy "$peers"
  check_writes
  for i in 1 2 3; do fill_disk "$i"; done
  check_within 10 "with all disks full, writes are rejected with the reason" rejects_writes
  check "reads continue" "$(client "$peers" get) + 0 > $before"
  rm "$work_dir"/data?/other
  check_within 20 "writes resume" add "$peers" 2000
  check_no_data_loss
}

stores=(rows sqlite)
case ${1:-} in rows | sqlite) stores=("$1") && shift ;; esac
[ $# -gt 0 ] || set -- kill power-loss lost backup full-disk
for store in "${stores[@]}"; do
  for case in "$@"; do
    declare -F "case_$case" >/dev/null || abort "unknown case: $case"
    begin_case "$store $case"
    set_up_shared_host
    for i in 1 2 3; do mount_disk "$i" 600M; done
    # With frequent checkpoints and no retained log, a member that was down may need a snapshot.
    start_counter --on-disk="$store" --set wal_segment_bytes=1048576 --set snapshot_interval_secs=1 --set log_retention_bytes=0 \
      --set election_timeout_ms=500
    start_load 16
    "case_$case"
  done
done
