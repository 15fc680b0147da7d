#!/bin/bash
# Injects faults into real processes: slow links, hung and full disks, kills and pauses.
#
#   tests/faults/run.sh [OPTIONS] SCENARIO [ARGUMENT ...]
#   tests/faults/run.sh [OPTIONS] --all        run every scenario with its defaults, and summarize
#   tests/faults/run.sh --clean                clean up after a run that was killed
#
#   --programs DIR   test the binaries in DIR (default: build and test target/release)
#   --logs DIR       keep the output of the processes, in one directory per case
#   --help           print this text; after a scenario name, print its arguments and checks
#
# Requires root, iproute2 and util-linux; a scenario reports any other missing tool. All traffic
# stays in the run's network namespaces, and all data under $TMPDIR. Both are removed on exit.
# Exit status: 0 PASS, 1 FAIL, 2 not tested.
set -u
here=$(cd "$(dirname "$0")" && pwd)
. "$here/lib.sh"

help_of() { sed -n '/^#!/d; /^#/!q; s/^# \{0,1\}//p' "$1"; } # prints a script's header comment
scenarios() { basename -s .sh "$here"/scenarios/*.sh; }
usage() {
  help_of "$here/run.sh"
  echo
  echo "Scenarios:"
  for name in $(scenarios); do printf '  %-16s %s\n' "$name" "$(help_of "$here/scenarios/$name.sh" | head -1)"; done
}

run_all() { # runs each scenario in a separate process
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
