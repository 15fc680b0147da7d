# Cuts the power of all members at once, so that everything that is not fsynced is lost.
#
#   power-loss [sync | no-sync]      default: both, in turn
#
# The members are killed, and their file systems are shut down without writing the page cache or the
# journal. Clients write continuously. Passes if:
# - sync (5 power cuts): after each restart, a write is acknowledged within 10 s and all members are
#   healthy within 15 s. No member reports a loss of data, no acknowledged write is lost, and no
#   write is applied twice.
# - no-sync (1 power cut, `sync=false`): acknowledged writes are lost. This verifies the fault.
#
# Writes that have reached the loop device survive, so this does not test a disk's volatile cache.

require python3 python3

with_sync() {
  local round
  # Small segments and frequent snapshots put more kinds of writes in flight.
  start_counter --set wal_segment_bytes=1048576 --set snapshot_interval_secs=3 --set log_retention_bytes=0
  start_load "$((groups > 64 ? groups : 64))"
  for round in 1 2 3 4 5; do
    sleep "$((1 + RANDOM % 3)).$((RANDOM % 10))"
    log "  power cut $round"
    cut_power
    restart_all
    check_within 10 "a write is acknowledged" add "$peers" 1000
    check_within 15 "all members are healthy" is_healthy "$peers"
  done
  stop_load
  check "no member reports a loss of data" "$(cat "$work_dir"/?.err | grep -ciE 'lost (its )?data|data loss|corrupt') == 0"
  check_counter
}
without_sync() {
  local lost=0 duplicated
  start_counter --set sync=false
  start_load "$((groups > 64 ? groups : 64))"
  sleep 2.5
  cut_power
  restart_all
  stop_load
  compare_counters
  check "the power cut loses writes that were not fsynced, in $lost of $groups groups" "$lost > 0"
}

[ $# -gt 0 ] || set -- sync no-sync
for case in "$@"; do
  begin_case "$case"
  set_up_shared_host
  for i in 1 2 3; do mount_disk "$i" 2G; done
  case $case in sync) with_sync ;; no-sync) without_sync ;; *) abort "unknown case: $case" ;; esac
done
