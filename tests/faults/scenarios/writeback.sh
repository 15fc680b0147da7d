# Lets the writeback of new blocks fail for a moment, as on a thin pool that is full.
#
#   writeback [--rounds N] [memory | rows | sqlite] [one | all] [database | everything]
#
# The default is 3 rounds of each combination. The pool holds the disks of one member or of all, and
# on them the database alone, or everything. The state in `memory` tests only the log.
#
# Clients write continuously, and queries keep some of SQLite's checkpoints incomplete. A member
# that exits is restarted, as by a supervisor. In each round the pool is full for 1.5 to 3 s. Then:
# - All members are healthy again, without an operator, unless ext4 has turned read-only.
# - They are also healthy after a remount, which discards the pages that only the cache still had.
# - Their states are equal, none reports lost or corrupt data, and no acknowledged write is lost.
#
# The pool is a tmpfs, and needs 1.5 GB of memory.

require mkfs.ext4 e2fsprogs
require fstrim util-linux
[ "$groups" = 1 ] || abort "this scenario supports only one group"

mount_point() { echo "$work_dir/data$1$subdirectory"; } # MEMBER

# The metadata and the journal have their blocks, so that only the data of files is lost.
create_pool() {
  local i image
  mkdir "$work_dir/pool" && mount -t tmpfs -o size=1500M pool "$work_dir/pool" || abort "cannot mount a tmpfs"
  for i in "${pooled[@]}"; do
    image=$work_dir/pool/disk$i
    truncate -s 480M "$image" && mkfs.ext4 -q -m 0 -b 4096 -E lazy_itable_init=0,lazy_journal_init=0 "$image" &&
      fallocate -l 480M "$image" && mkdir -p "$(mount_point "$i")" && mount -o loop "$image" "$(mount_point "$i")" ||
      abort "cannot mount a file system"
    rmdir "$(mount_point "$i")/lost+found"
  done
}
fill_pool() {
  local i
  for i in "${pooled[@]}"; do fstrim "$(mount_point "$i")"; done
  fallocate -l "$(($(df --output=avail -k "$work_dir/pool" | tail -1) - 16384))K" "$work_dir/pool/other"
  cat /dev/zero >>"$work_dir/pool/other" 2>/dev/null
}
is_pool_writable() { # a new block of an extent tree is the one kind of metadata that can be lost
  local i
  for i in "${pooled[@]}"; do touch "$(mount_point "$i")" 2>/dev/null || return; done
}
remount_pool() {
  local i
  for i in "${pooled[@]}"; do
    retry_for "$grace_seconds" umount "$(mount_point "$i")" && mount -o loop "$work_dir/pool/disk$i" "$(mount_point "$i")" ||
      abort "cannot mount a file system again"
  done
}

restart_exited() { local i; for i in 1 2 3; do kill -0 "${pid[$i]}" 2>/dev/null || start_server "$i"; done; }
supervise() { local i; for ((i = 0; i < $1; i++)); do restart_exited; sleep 0.1; done; } # TENTHS_OF_SECONDS
has_recovered() { restart_exited; is_healthy "$peers" || ! is_pool_writable; }

query_during_load() { # a checkpoint that meets one of these queries is incomplete
  while kill -0 "$load_pid" 2>/dev/null; do
    admin sql "WITH RECURSIVE n(i) AS (SELECT 1 UNION ALL SELECT i + 1 FROM n WHERE i < 200000) SELECT count(*) FROM n" >/dev/null || sleep 0.1
  done
}

# In the first round, SQLite's write-ahead log still grows, so its own pages are lost. The load then
# pauses, so that no checkpoint copies them from the cache. Later, those of the database are lost.
run_round() { # NUMBER
  local signal
  [ "$1" = 1 ] || supervise $((20 + RANDOM % 20))
  fill_pool
  supervise $((15 + RANDOM % 15))
  [ "$1" != 1 ] || kill -STOP "$load_pid"
  rm "$work_dir/pool/other"
  supervise 10
  add "$peers" 10000
  supervise 20
  check_within 20 "all members recover" has_recovered || return
  is_pool_writable || log "ext4 has lost a write of its own, and is read-only until the remount"
  ((RANDOM % 2)) && signal=TERM || signal=KILL
  { kill -"$signal" "${pid[@]}"; wait "${pid[@]}"; } 2>/dev/null
  remount_pool
  restart_all
  kill -CONT "$load_pid"
  check_within 20 "after SIG$signal and a remount, all members have the same state" has_equal_states
}

run_case() { # STORE VICTIMS PLACE
  local round reader="" pooled=(1) subdirectory="" settings=()
  [ "$2" = one ] || pooled=(1 2 3)
  [ "$3" = everything ] || subdirectory=/node/database
  # Without a database the log is retained, so that its next segments need new blocks.
  [ "$1" = memory ] || settings=(--on-disk="$1" --set snapshot_interval_secs=1 --set log_retention_bytes=0)
  settings+=(--set wal_segment_bytes=262144 --set election_timeout_ms=500)
  begin_case "$*"
  set_up_shared_host
  create_pool
  start_counter "${settings[@]}"
  start_load 16 600000
  [ "$1" != sqlite ] || { query_during_load & reader=$!; }
  for ((round = 1; round <= rounds; round++)); do
    [ "$2" = all ] || admin transfer "${host[1]}" >/dev/null # Only the leader runs the queries.
    run_round "$round" || end_job_with_logs
  done
  stop_load
  [ -z "$reader" ] || wait "$reader"
  check "the fault has reached a member" "$(count_lines 'os error (5|28)\)') > 0"
  check "no member reports a loss of data" "$(count_lines 'lost (its )?data|data loss|corrupt|malformed|database is lost') == 0"
  check_counter
}

rounds=3 stores=(memory rows sqlite) victims=(one all) places=(database everything)
while [ $# -gt 0 ]; do
  case $1 in
    --rounds) rounds=${2:?expected a number} && shift ;;
    memory | rows | sqlite) stores=("$1") ;;
    one | all) victims=("$1") ;;
    database | everything) places=("$1") ;;
    *) abort "unknown argument: $1" ;;
  esac
  shift
done
for store in "${stores[@]}"; do
  for victim in "${victims[@]}"; do
    for place in "${places[@]}"; do
      [ "$store $place" = "memory database" ] || run_case "$store" "$victim" "$place"
    done
  done
done
