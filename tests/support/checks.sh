# Checks for the scripts that test real processes: tests/faults/run.sh and tests/interop/run.sh.
#
# A safety check states what must hold however slowly the processes run, and its failure fails the
# job. A timing check states a bound that a busy machine can miss although the code is correct. A
# missed bound is always reported, but fails the job only if `enforces_bounds` is 1 (`--timing`).
#
# The script that sources this file defines `log`. The checks count in variables, so they must not
# run in a subshell.
# shellcheck shell=bash

enforces_bounds=0
failed_checks=0
missed_bounds=0
# How long a wait continues after its bound, before the condition counts as never true.
grace_seconds=120

calc() { awk "BEGIN {printf \"%.${2:-0}f\", ($1)}"; } # EXPRESSION [DECIMALS]: evaluates it with awk
is_true() { awk "BEGIN {exit !($1)}"; } # CONDITION: evaluates it with awk
seconds_since() { calc "$EPOCHREALTIME - $1" 1; } # START_TIME: prints the elapsed seconds

retry_for() { # SECONDS COMMAND...: retries the command until it succeeds, or fails on timeout
  local deadline=$((${EPOCHREALTIME/./} + $1 * 1000000))
  until "${@:2}"; do
    [ "${EPOCHREALTIME/./}" -lt "$deadline" ] || return 1
    sleep 0.1
  done
}

check() { # DESCRIPTION CONDITION: a safety check of an awk condition; succeeds if that is true
  if is_true "$2"; then
    log "  ok      $1"
  else
    log "  FAILED  $1"
    failed_checks=$((failed_checks + 1))
    return 1
  fi
}

check_bound() { # DESCRIPTION CONDITION: a timing check of an awk condition
  if is_true "$2"; then
    log "  ok      $1"
  else
    log "  MISSED  $1"
    missed_bounds=$((missed_bounds + 1))
  fi
}

# That the command succeeds at all is a safety check, and the time until then is a timing check.
check_within() { # SECONDS DESCRIPTION COMMAND...: retries the command; fails if it never succeeds
  check_since "$EPOCHREALTIME" "$@"
}

check_since() { # START_TIME SECONDS DESCRIPTION COMMAND...: `check_within`, from an earlier time
  if retry_for $(($2 + grace_seconds)) "${@:4}"; then
    check_duration "$1" "$2" "$3"
  else
    check "$3: still not after $(seconds_since "$1") s" 0
  fi
}

check_duration() { # START_TIME SECONDS DESCRIPTION: a timing check of the time since then
  local elapsed
  elapsed=$(seconds_since "$1")
  check_bound "$3 within $2 s: $elapsed s" "$elapsed <= $2"
}

exit_with_result() { # JOB: prints the last line of the output
  local result=PASS status=0 details=""
  if [ $((failed_checks + enforces_bounds * missed_bounds)) -gt 0 ]; then
    result=FAIL
    status=1
  fi
  [ "$failed_checks" = 0 ] || details+="; failed checks: $failed_checks"
  [ "$missed_bounds" = 0 ] || details+="; missed bounds: $missed_bounds"
  [ "$missed_bounds" = 0 ] || [ "$enforces_bounds" = 1 ] || details+=" (enforced only with --timing)"
  log "$result $1$details"
  exit "$status"
}
