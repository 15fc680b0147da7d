#!/bin/bash
# Real faults on real processes: slow links, hung and full disks, killed and paused members.
#
#   tests/faults/run.sh [OPTIONS] SCENARIO [ARGUMENT ...]
#   tests/faults/run.sh [OPTIONS] --all        every scenario with its default arguments, then a table
#   tests/faults/run.sh --clean                remove what a killed run has left
#
#   --programs DIR   test the programs in this folder; default: build them, and test target/release
#   --logs DIR       keep what the programs print, a folder for each case
#   --help           this text; after the name of a scenario: its arguments and what it demands
#
# Needs root, and Debian's iproute2 and util-linux; a scenario names what else it needs. All traffic stays in
# network namespaces of the run, all data below $TMPDIR. Everything is removed at the end, however the run ends.
# Exit status: 0 PASS, 1 FAIL, 2 not tested.
set -u
here=$(cd "$(dirname "$0")" && pwd)
. "$here/lib.sh"

help_of() { sed -n '/^#!/d; /^#/!q; s/^# \{0,1\}//p' "$1"; } # the comment that a script begins with
scenarios() { basename -s .sh "$here"/scenarios/*.sh; }
usage() {
  help_of "$here/run.sh"
  echo
  echo "Scenarios:"
  for name in $(scenarios); do printf '  %-16s %s\n' "$name" "$(help_of "$here/scenarios/$name.sh" | head -1)"; done
}

run_all() { # every scenario as a run of its own
  local name status worst=0 table=""
  for name in $(scenarios); do
    "$here/run.sh" --programs "$programs" ${logs:+--logs "$logs"} "$name"
    status=$?
    [ "$status" -gt "$worst" ] && worst=$status
    table+=$(printf '%-16s %s' "$name" "$(word_for "$status")")$'\n'
  done
  printf '\n%s' "$table"
  exit "$worst"
}
word_for() { case $1 in 0) echo PASS ;; 1) echo FAIL ;; *) echo "not tested" ;; esac; }

programs="" logs="" scenario=""
while [ $# -gt 0 ] && [ -z "$scenario" ]; do
  case $1 in
    --programs) programs=$(realpath -e "${2:?a folder}") || exit 2; shift ;;
    --logs) mkdir -p "${2:?a folder}" && logs=$(realpath "$2"); shift ;;
    --clean) need_root; clean_all; exit ;;
    --all) scenario=--all ;;
    -h | --help) usage; exit ;;
    -*) abort "no such option: $1; see --help" ;;
    *) scenario=$1 ;;
  esac
  shift
done
[ -n "$scenario" ] || { usage; exit 2; }
script=$here/scenarios/$scenario.sh
[ "$scenario" = --all ] || [ -f "$script" ] || abort "no such scenario: $scenario; there are: $(scenarios | xargs)"
case ${1:-} in -h | --help) help_of "$script"; exit ;; esac

need_root
need ip iproute2; need tc iproute2; need nsenter util-linux
if [ -z "$programs" ]; then
  (cd "$here/../.." && cargo build -q --release -p jraft-example -p jraft-bench --bins &&
    cargo build -q --release -p jraft-admin) || exit 2
  programs=${CARGO_TARGET_DIR:-$here/../../target}/release
fi
[ "$scenario" = --all ] && run_all
trap end_case EXIT
trap 'exit 130' INT TERM HUP
. "$script"
end_case
trap - EXIT
say "$(word_for $((broken > 0))) $scenario$([ "$broken" = 0 ] || echo ": $broken demands broken")"
exit $((broken > 0))
