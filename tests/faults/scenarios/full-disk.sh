# Fills the disks of all members, or only the leader's disk, while clients write, then frees space.
#
#   full-disk [all | leader]      default: both, in turn
#
# Each member has a 128 MiB file system and 4 MiB log segments. A ballast file takes all free
# space, and 64 clients write until the current segments are full. Passes if:
# - all: writes are acknowledged within 10 s after the ballast is deleted.
# - leader: another member acknowledges writes within 10 s while the disk is still full, and the old
#   leader catches up within 15 s after the ballast is deleted.
# - `jraft-admin why` reports `disk_full` if the leader changed.
# - No process exits, no acknowledged write is lost, and no write is applied twice.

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

[ $# -gt 0 ] || set -- all leader
for case in "$@"; do
  begin_case "$case"
  set_up_shared_host
  for i in 1 2 3; do mount_disk "$i" 128M; done
  start_counter --set wal_segment_bytes=4194304
  if [ "$case" = leader ]; then fill_leader_disk; else fill_all_disks; fi
  alive_count=0
  for i in 1 2 3; do if kill -0 "${pid[$i]}" 2>/dev/null; then alive_count=$((alive_count + 1)); else start_server "$i"; fi; done
  check "no process exits: $alive_count of 3 are running" "$alive_count == 3"
  retry_for 10 write_once
  check_counter # no acknowledged write is lost, and no write is applied twice
done
