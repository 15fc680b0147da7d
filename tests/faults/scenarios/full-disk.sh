# Fills the disks of all members, or only the leader's disk, while clients write, then frees space.
#
#   full-disk [all | leader]      default: both, in turn
#   full-disk [--members 1 | 3] [memory | rows | sqlite] VOLUME ...      default: 3, and each store
#
# In `all` and `leader`, each member has a 128 MiB ext4 file system and 4 MiB log segments. A
# ballast file takes all free space, and 64 clients write until the current segments are full.
# Passes if:
# - all: writes are acknowledged within 10 s after the ballast is deleted.
# - leader: another member acknowledges writes within 10 s while the disk is still full, and the old
#   leader catches up within 15 s after the ballast is deleted.
# - `jraft-admin why` reports `disk_full` if the leader changed.
#
# With a VOLUME, another program keeps the volumes of all members full. The volumes are:
#   ext4, btrfs        new file systems
#   btrfs-compressed   mounted with `compress-force`, so that zeros take almost no space
#   btrfs-copied       the data directory is a copy, so its files lack the attribute `C`
#   btrfs-snapshot     a snapshot shares every block, so that no overwrite is possible
#   xfs-reflink        the same, with a copy of the data directory
#   btrfs-metadata     small files also take all space for metadata
#   ext4-inodes        empty files take all inodes, but no space
# Passes if writes are rejected with the reason, reads are served, the members start after SIGKILL
# and after SIGTERM, and writes resume within 20 s once there is space. Where the log cannot be
# overwritten, no election is possible, so only one follower is restarted before the reads.
#
# In each case, no process exits, no acknowledged write is lost, and no write is applied twice.

# Increments the counter, with a timeout of 1000 ms. Succeeds if the write is acknowledged.
write_once() { add "$peers" 1000; }

# With room for a snapshot, a member would compact its log and reuse the segments indefinitely. Each
# round of load therefore first takes the space that has been released since the last one.
fill_disk() { cat /dev/zero >>"$work_dir/data$1/ballast" 2>/dev/null; } # MEMBER
load_is_not_acknowledged() {
  local i
  for i in 1 2 3; do fill_disk "$i"; done
  run_load 64 4
  log_load_results
  [ "$(load_field acked)" = 0 ]
}
load_moves_leadership() { # OLD_LEADER
  fill_disk "$1"
  run_load 64 15 # usually long enough to fill the current segment
  log_load_results
  has_leader_other_than "$1"
}

fill_all_disks() {
  check_within 90 "the disks fill up" load_is_not_acknowledged || end_job_with_logs
  log "  free: $(df -h --output=avail "$work_dir"/data? | grep -v Avail | xargs)"
  # Leadership may or may not have moved: the leader transfers it only if its own disk fills up
  # first. `check_cause` verifies the cause that `jraft-admin why` reports for the group `counter`.
  if [ "$(count_step_downs)" = 0 ]; then
    check_cause counter none
  else
    check_cause counter disk_full $([ "$groups" = 1 ] || echo none) # perhaps only other groups moved
  fi
  rm "$work_dir"/data?/ballast
  check_within 10 "after space is freed, writes resume" write_once
}
fill_leader_disk() {
  local victim
  victim=$(leader)
  check_within 25 "member $victim loses the leadership" load_moves_leadership "$victim"
  check_within 10 "while one disk is full, writes resume" write_once
  check_cause counter disk_full
  rm "$work_dir/data$victim/ballast"
  check_within 15 "after space is freed, the old leader catches up" has_caught_up_to "$victim" "$(acked_sums)"
}

check_running() { # OCCASION: also restarts the members that have exited
  local i exited=0
  for i in $members; do
    kill -0 "${pid[$i]}" 2>/dev/null && continue
    exited=$((exited + 1))
    log "  member $i: $(tail -n 1 "$work_dir/$i.err")"
    start_server "$i"
  done
  check "$1, no process has exited" "$exited == 0"
}
run_ballast_case() { # all | leader
  local i
  begin_case "$1"
  set_up_shared_host
  for i in 1 2 3; do mount_disk "$i" 128M; done
  start_counter --set wal_segment_bytes=4194304
  if [ "$1" = leader ]; then fill_leader_disk; else fill_all_disks; fi
  check_running "in the end"
  retry_for 10 write_once
  check_counter
}

# --- Volumes that another program fills

mount_volume() { # MEMBER VOLUME
  local image=$work_dir/disk$1 mount_options=loop
  mkdir "$work_dir/data$1"
  truncate -s 320M "$image" # XFS needs 300 MB.
  case $2 in
    btrfs*) require mkfs.btrfs btrfs-progs && mkfs.btrfs -q "$image" >/dev/null ;;
    xfs*) require mkfs.xfs xfsprogs && mkfs.xfs -q -m reflink=1 "$image" ;;
    ext4*) require mkfs.ext4 e2fsprogs && mkfs.ext4 -q -m 0 -N 512 "$image" ;;
  esac
  [ "$2" != btrfs-compressed ] || mount_options+=,compress-force=zstd
  mount -o "$mount_options" "$image" "$work_dir/data$1" || abort "cannot mount $2"
}
copy_data() { # MEMBER VOLUME
  local root=$work_dir/data$1
  case $2 in
    btrfs-copied)
      kill -TERM "${pid[$1]}" && wait "${pid[$1]}"
      mv "$root/node" "$root/original" && cp -r --reflink=never "$root/original" "$root/node" && start_server "$1"
      ;;
    btrfs-snapshot) btrfs -q subvolume snapshot -r "$root" "$root/copy" ;;
    xfs-reflink) cp -r --reflink=always "$root/node" "$root/copy" ;;
  esac
}
create_files() { # DIR CONTENT: until that fails
  local number=0 prefix=$1/$RANDOM
  while printf %s "$2" >"$prefix-$number"; do number=$((number + 1)); done
}
# A file system keeps some space back from large writes, and frees some with each commit.
fill_volume() { # MEMBER VOLUME
  local dir=$work_dir/data$1/other block_size
  mkdir -p "$dir"
  [ "$2" != ext4-inodes ] || { create_files "$dir" ""; return; }
  for block_size in 1M 4K 4K; do
    dd if=/dev/urandom of="$dir/data" bs="$block_size" oflag=append conv=notrunc
    sync --file-system "$dir"
  done
  [ "$2" != btrfs-metadata ] || for _ in 1 2 3; do create_files "$dir" "$(printf %2000s)"; sync --file-system "$dir"; done
} 2>/dev/null
fill_volumes() { local i; for i in $members; do fill_volume "$i" "$volume"; done; }
has_exited() { local i; for i in $members; do kill -0 "${pid[$i]}" 2>/dev/null || return 0; done; return 1; }
rejects_writes_or_has_exited() {
  fill_volumes
  client "$peers" --timeout-ms 1000 load --concurrency 32 --seconds 2 >"$work_dir/load.out"
  has_exited || { [ "$(load_field acked)" = 0 ] && ! write_once && grep -qE 'ENOSPC|no space left' "$work_dir/client.err"; }
}
has_started_or_exited() { has_exited || client "${host[$1]}" --timeout-ms 1000 get --local >/dev/null; } # MEMBER
restart_on_full_volume() { # SIGNAL MEMBER...
  local i
  for i in "${@:2}"; do kill -"$1" "${pid[$i]}" && wait "${pid[$i]}"; done 2>/dev/null
  fill_volumes
  for i in "${@:2}"; do start_server "$i"; done
  for i in "${@:2}"; do check_within 10 "after SIG$1, member $i starts or exits" has_started_or_exited "$i"; done
  sleep 2 # for an election
  check_running "after SIG$1 and a start" || end_job
}
check_reads() { check_within 10 "$1, reads are served" serves_reads; } # OCCASION
check_restarts() { # SIGNAL
  case $volume in
    *-copied | *-snapshot | *-reflink)
      # Every member is then a leader.
      if [ "$members" = 1 ] || [ "$groups" != 1 ]; then restart_on_full_volume "$1" 1; return; fi
      restart_on_full_volume "$1" "$(($(leader) % 3 + 1))"
      ;;
    *) restart_on_full_volume "$1" $members ;;
  esac
  check_reads "after SIG$1"
}
run_volume_case() { # STORE
  local i settings=(--set wal_segment_bytes=262144)
  [ "$1" = memory ] || settings+=(--on-disk="$1")
  begin_case "$volume $1"
  set_up_shared_host
  for i in $members; do mount_volume "$i" "$volume"; done
  start_counter "${settings[@]}"
  run_load 16 2
  for i in $members; do copy_data "$i" "$volume" || abort "cannot copy the data directory"; done
  [ "$volume" != btrfs-copied ] || check_within 10 "after the restart, a write is acknowledged" write_once
  # The later rounds take the space that the members have released.
  for i in 1 2 3; do fill_volumes; sleep 1; done
  check_reads "before any write to the full volume"
  check_within 60 "writes are rejected with the reason" rejects_writes_or_has_exited || end_job_with_logs
  check_running "on the full volume" || end_job
  check_reads "on the full volume"
  check_restarts KILL
  check_restarts TERM
  rm -r "$work_dir"/data?/other
  check_within 20 "after space is freed, writes resume" write_once
  for i in $members; do check_within 20 "member $i catches up" has_caught_up_to "$i" "$(acked_sums)"; done
  check_running "in the end"
  check "no member reports a loss of data" "$(count_lines 'lost (its )?data|data loss|corrupt|malformed|database is lost') == 0"
  check_counter
}

stores=(memory rows sqlite) volume_members=3 cases=()
while [ $# -gt 0 ]; do
  case $1 in
    --members) volume_members=${2:?expected 1 or 3} && shift ;;
    memory | rows | sqlite) stores=("$1") ;;
    all | leader | ext4 | ext4-inodes | btrfs | btrfs-compressed | btrfs-copied | btrfs-snapshot | btrfs-metadata | xfs-reflink) cases+=("$1") ;;
    *) abort "unknown argument: $1" ;;
  esac
  shift
done
[ ${#cases[@]} -gt 0 ] || cases=(all leader)
for volume in "${cases[@]}"; do
  case $volume in
    all | leader) set_members 3 && run_ballast_case "$volume" ;;
    *) set_members "$volume_members" && for store in "${stores[@]}"; do run_volume_case "$store"; done ;;
  esac
done
