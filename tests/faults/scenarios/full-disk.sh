# Fills the disks of all members, or only the leader's, under load, then frees the space.
#
#   full-disk [everyone | leader]      default: both, in turn
#
# Each member has a 128 MiB file system and 4 MiB log segments. A ballast file uses up the free
# space while 64 clients write. Passes if:
# - everyone: writes are acknowledged within 10 s after the ballast is deleted.
# - leader: another member acknowledges writes within 10 s while the disk is still full, and the old
#   leader catches up within 15 s after the ballast is deleted.
# - `jraft-admin why` reports `disk_full` if the leader changed.
# - No process exits, no acknowledged write is lost, and no write is applied twice.

need fallocate util-linux

everyone() {
  for i in 1 2 3; do fallocate -l 84M "$work/data$i/ballast" || abort "no ballast"; done
  for _ in $(seq 20); do
    load 64 4
    count_load
    [ "$(field acked)" = 0 ] && break
  done
  say "  free: $(df -h --output=avail "$work"/data? | grep -v Avail | xargs)"
  [ "$(field acked)" = 0 ] || abort "the disks do not get full"
  # A leader transfers leadership if its disk fills up first.
  explained counter "$([ "$(lost_leads)" = 0 ] && echo none || echo disk_full)"
  rm "$work"/data?/ballast
  start=$EPOCHREALTIME took=never
  within 10 add "$peers" 1000 && took=$(since "$start")
  say "  there is room; acknowledged again after: $took s"
  demand "additions are acknowledged within 10 s once there is room" "\"$took\" != \"never\""
}
leader_alone() {
  local victim follows=never room
  victim=$(leader) room=$(df --output=avail -BK "$work/data$(leader)" | grep -o '[0-9]*')
  fallocate -l "$((room - 1024))K" "$work/data$victim/ballast" || abort "no ballast" # leaves under one segment
  load 64 15 # long enough to fill the current segment
  count_load
  start=$EPOCHREALTIME took=never
  within 10 add "$peers" 1000 && took=$(since "$start")
  say "  member $victim led and its disk is full, now $(leader) leads; acknowledged after: $took s"
  demand "additions are acknowledged within 10 s though one disk is full" "\"$took\" != \"never\""
  explained counter disk_full
  rm "$work/data$victim/ballast"
  start=$EPOCHREALTIME
  within 15 has_value "$victim" "$acked" && follows=$(since "$start")
  say "  there is room; the victim has caught up after: $follows s"
  demand "the victim catches up within 15 s once there is room" "\"$follows\" != \"never\""
}

[ $# -gt 0 ] || set -- everyone leader
for case in "$@"; do
  begin_case "$case"
  one_host
  for i in 1 2 3; do own_disk "$i" 128M; done
  start_counter --set wal_segment_bytes=4194304
  if [ "$case" = leader ]; then leader_alone; else everyone; fi
  alive=0
  for i in 1 2 3; do if kill -0 "${pid[$i]}" 2>/dev/null; then alive=$((alive + 1)); else start_server "$i"; fi; done
  demand "no process ends: $alive of 3 have lived on" "$alive == 3"
  within 10 add "$peers" 1000
  promises_are_kept
done
