# Makes every fsync, or every round trip, about as long as the election timeout of 1 s, or longer.
#
#   slow-members [--members N] [fsync MS | round-trip MS]
#       default: three members; fsyncs of 600, 1200 and 3000 ms, and round trips of 600 and 1000 ms
#
# Each case runs with the counter in memory and in SQLite. Four clients write for 15 s, and the
# leader is then killed. Passes if no leader steps down before that, another member acknowledges a
# write within 60 s and four terms, no acknowledged write is lost, and no write is applied twice.

slow_members() { # FAULT MS [OPTION...]
  local i victim first_term new_terms load_pid tracer_pids=()
  begin_case "$1 of $2 ms ${3:-in memory}"
  set_up_separate_hosts
  case $1 in
    fsync) start_counter "${@:3}"; for i in $members; do slow_fsyncs "$i" "$2"; done; sleep 1 ;;
    round-trip) set_round_trip "$2"; start_counter "${@:3}" --set rpc_connect_timeout_ms=3000 ;;
    *) abort "the faults are fsync and round-trip" ;;
  esac

  start_load 4
  sleep 15
  stop_load
  check "writes are acknowledged, and none fails" "$(load_field acked) > 0 && $(load_field unknown) + $(load_field failed) == 0"
  check_bound "no leader steps down" "$(count_step_downs) == 0"

  victim=$(leader) first_term=$(highest_term)
  kill_member "$victim"
  check_within 60 "another member acknowledges a write" add "$(peers_except "$victim")" 60000
  new_terms=$(($(highest_term) - first_term))
  check_bound "at most four new terms: $new_terms" "$new_terms <= 4"

  [ "${#tracer_pids[@]}" = 0 ] || kill "${tracer_pids[@]}" 2>/dev/null
  check_counter
}

[ "${1:-}" != --members ] || { set_members "$2"; shift 2; }
[ $# -gt 0 ] || set -- fsync 600 fsync 1200 fsync 3000 round-trip 600 round-trip 1000
while [ $# -gt 0 ]; do
  slow_members "$1" "${2:?expected a number of milliseconds}"
  slow_members "$1" "$2" --on-disk=sqlite
  shift 2
done
