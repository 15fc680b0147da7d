# Fills the disks of all members, or only the leader's disk, while clients write, then frees space.
#
#   full-disk [all | leader]      default: both, in turn
#
# Each member has a 128 MiB file system and 4 MiB log segments. A ballast file uses up the free
# space while 64 clients write. Passes if:
# - all: writes are acknowledged within 10 s after the ballast is deleted.
# - leader: another member acknowledges writes within 10 s while the disk is still full, and the old
#   leader catches up within 15 s after the ballast is deleted.
# - `jraft-admin why` reports `disk_full` if the leader changed.
# - No process exits, no acknowledged write is lost, and no write is applied twice.

require fallocate util-linux # the command, and the package that provides it

# Increments the counter, with a timeout of 1000 ms. Succeeds if the write is acknowledged.
write_once() { add "$peers" 1000; }

fill_all_disks() {
  for i in 1 2 3; do fallocate -l 84M "$work_dir/data$i/ballast" || abort "cannot create the ballast file"; done
  for _ in $(seq 20); do
    run_load 64 4 # 64 clients for 4 s
    log_load_results
    [ "$(load_field acked)" = 0 ] && break
  done
  log "  free: $(df -h --output=avail "$work_dir"/data? | grep -v Avail | xargs)"
  [ "$(load_field acked)" = 0 ] || abort "the disks did not fill up"
  # Leadership may or may not have moved: the leader transfers it only if its own disk fills up
  # first. `check_cause` verifies the cause that `jraft-admin why` reports for the group `counter`.
  if [ "$(count_step_downs)" = 0 ]; then
    check_cause counter none
  else
    check_cause counter disk_full $([ "$groups" = 1 ] || echo none) # perhaps only other groups moved
  fi
  rm "$work_dir"/data?/ballast
  start=$EPOCHREALTIME elapsed=never
  retry_for 10 write_once && elapsed=$(seconds_since "$start")
  log "  space freed; time to an acknowledged write: $elapsed s"
  check "writes resume within 10 s after space is freed" "\"$elapsed\" != \"never\""
}
fill_leader_disk() {
  local victim catch_up_time=never free_kib
  victim=$(leader) free_kib=$(df --output=avail -BK "$work_dir/data$(leader)" | grep -o '[0-9]*')
  fallocate -l "$((free_kib - 1024))K" "$work_dir/data$victim/ballast" || abort "cannot create the ballast file" # leaves 1 MiB, less than one segment
  run_load 64 15 # 64 clients for 15 s, long enough to fill the current segment
  log_load_results
  start=$EPOCHREALTIME elapsed=never
  retry_for 10 write_once && elapsed=$(seconds_since "$start")
  log "  old leader: member $victim; new leader: member $(leader); time to an acknowledged write: $elapsed s"
  check "writes resume within 10 s while one disk is full" "\"$elapsed\" != \"never\""
  check_cause counter disk_full
  rm "$work_dir/data$victim/ballast"
  start=$EPOCHREALTIME
  retry_for 15 has_caught_up_to "$victim" "$(acked_sums)" && catch_up_time=$(seconds_since "$start")
  log "  space freed; catch-up time: $catch_up_time s"
  check "the old leader catches up within 15 s after space is freed" "\"$catch_up_time\" != \"never\""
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
