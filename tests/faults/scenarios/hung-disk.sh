# Stalls a member's disk, so that writes neither complete nor fail.
#
#   hung-disk [leader | follower | everyone]      default: all three, in turn
#
# Keeps 256 proposals of 4 KiB in flight, and blocks writes with fsfreeze. Passes if:
# - leader (frozen for 15 s): another member becomes leader and commits within 5 s.
# - follower (15 s): no leader steps down, and every pause in commits is shorter than 1 s.
# - everyone (2 s): no leader steps down.
# - `jraft-admin why` reports `disk_hung` in the first case, and no leader change in the others.
# - All members end with the same entries.

hung_disk() { # leader | follower | everyone
  local i victims victim lead frozen clock took=never lost stall before
  begin_case "$1"
  one_host
  for i in 1 2 3; do own_disk "$i" 12G; done
  start_bench --warmup 1 --seconds 20 --inflight 256 --payload 4096
  within 10 commits "$(leader)" || abort "nothing was committed before the fault"
  clock=$(date +%T.%3N)
  sleep 3
  lead=$(leader) before=$(longest_stall "$clock")
  case $1 in leader) victims=$lead ;; follower) victims=$((lead % 3 + 1)) ;; everyone) victims="1 2 3" ;; esac
  say "  member $lead leads; freezing the disk of $victims"
  frozen=$EPOCHREALTIME clock=$(date +%T.%3N)
  for victim in $victims; do freeze "$victim"; done
  if [ "$1" = everyone ]; then
    sleep 2
  else
    [ "$1" = leader ] && within 15 another_commits "$lead" && took=$(since "$frozen")
    sleep "$(calc "15 > $(since "$frozen") ? 15 - $(since "$frozen") : 0" 1)"
  fi
  lost=$(lost_leads) stall=$(longest_stall "$clock")
  for victim in $victims; do thaw "$victim"; done
  [ "$1" = leader ] && say "  another member commits after: $took s"
  say "  longest pause of commits $stall s, $before s before the fault; $lost leaders stepped down"
  case $1 in
    leader) demand "another member commits within 5 s" "\"$took\" != \"never\" && $took + 0 <= 5" ;;
    follower) demand "commits never pause for a second" "$stall < 1" ;;&
    follower | everyone) demand "no leader steps down" "$lost == 0" ;;
  esac
  case $1 in leader) explained bench disk_hung ;; *) explained bench none ;; esac
  caught_up
}
another_commits() { local now; now=$(leader) && [ "$now" != "$1" ] && commits "$now"; }

[ $# -gt 0 ] || set -- leader follower everyone
for case in "$@"; do hung_disk "$case"; done
