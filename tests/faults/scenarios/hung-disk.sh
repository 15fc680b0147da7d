# Stalls a member's disk, so that writes neither complete nor fail.
#
#   hung-disk [leader | follower | all]      default: each case in turn
#
# Keeps 256 proposals of 4 KiB in flight, and blocks writes with fsfreeze. Passes if:
# - leader (frozen for 15 s): another member becomes leader and commits within 5 s.
# - follower (frozen for 15 s): no leader steps down, and commits never pause for 1 s or more.
# - all (frozen for 2 s): no leader steps down.
# - `jraft-admin why` reports `disk_hung` in the first case, and no leader change in the others.
# - All members end with the same entries.
#
# With --groups, each process is a leader and a follower at once, and runs the counter. Passes if:
# - leader (frozen for 5 s): as for `kill`, in every group, and no leader on another disk steps down.
# - all (frozen for 2 s): no leader steps down, and no write is lost or applied twice.

hung_disk() { # leader | follower | all
  local i victims victim old_leader freeze_time start_time step_downs stall baseline
  begin_case "$1"
  set_up_shared_host
  for i in 1 2 3; do mount_disk "$i" 12G; done
  start_bench --warmup 1 --seconds 20 --inflight 256 --payload 4096
  check_within 10 "the leader commits" leader_has_committed || end_job_with_logs
  start_time=$(date +%T.%3N)
  sleep 3
  old_leader=$(leader) baseline=$(longest_stall "$start_time")
  case $1 in leader) victims=$old_leader ;; follower) victims=$((old_leader % 3 + 1)) ;; all) victims="1 2 3" ;; esac
  log "  member $old_leader is the leader; freezing the disk of $victims"
  freeze_time=$EPOCHREALTIME start_time=$(date +%T.%3N)
  for victim in $victims; do freeze "$victim"; done
  if [ "$1" = all ]; then
    sleep 2
  else
    [ "$1" != leader ] || check_since "$freeze_time" 5 "another member commits" new_leader_has_committed "$old_leader"
    sleep_until "$freeze_time" 15
  fi
  step_downs=$(count_step_downs) stall=$(longest_stall "$start_time")
  for victim in $victims; do thaw "$victim"; done
  log "  longest pause in commits: $stall s ($baseline s before the fault); $step_downs leaders stepped down"
  [ "$1" != follower ] || check_bound "every pause in commits is shorter than 1 s" "$stall < 1"
  [ "$1" = leader ] || check_bound "no leader steps down" "$step_downs == 0"
  # `bench` is the name of the Raft group.
  case $1 in leader) check_cause bench disk_hung ;; *) check_cause bench none ;; esac
  check_same_entries
}
leader_has_committed() { has_applied_as_leader "$(leader)"; }
new_leader_has_committed() { has_leader_other_than "$1" && leader_has_committed; } # OLD_LEADER

hung_disk_of_many_groups() { # leader | all
  local i frozen
  begin_case "$1"
  set_up_shared_host
  for i in 1 2 3; do mount_disk "$i" 2G; done
  case $1 in
    leader)
      run_failover disk_hung
      check_bound "no leader on another disk steps down" "$(count_step_downs) == $(count_step_downs "$frozen")"
      ;;
    all)
      start_counter
      start_load "$groups"
      sleep 3
      for i in 1 2 3; do freeze "$i"; done
      sleep 2
      for i in 1 2 3; do thaw "$i"; done
      check_within 5 "every group acknowledges a write" add "$peers" 1000
      stop_load
      check_bound "no leader steps down" "$(count_step_downs) == 0"
      check_counter
      ;;
    *) abort "with --groups, the cases are leader and all" ;;
  esac
}
# `run_failover` calls these two functions with the leader's member number.
inject_fault() { frozen=$1; freeze "$1"; }
remove_fault() { thaw "$1"; }

if [ "$groups" = 1 ]; then
  [ $# -gt 0 ] || set -- leader follower all
  for case in "$@"; do hung_disk "$case"; done
else
  [ $# -gt 0 ] || set -- leader all
  for case in "$@"; do hung_disk_of_many_groups "$case"; done
fi
