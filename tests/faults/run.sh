#!/bin/bash
# Injects faults into real processes: slow links, hung and full disks, kills and pauses.
#
#   tests/faults/run.sh [OPTIONS] SCENARIO [ARGUMENT ...]
#   tests/faults/run.sh --list                 print the arguments of each job, one job per line
#   tests/faults/run.sh --clean                clean up after a run that was killed
#
#   --programs DIR   test the binaries in DIR (required; `.ci/run faults` builds and passes them)
#   --groups N       run N groups in each process of the counter example, and check each of them
#   --logs DIR       keep the output of the processes, in one directory per test case
#   --timing         also fail if a bound on a duration, a rate or the elections is missed; use
#                    this on an idle machine
#   --help           print this text; after a scenario name, print its arguments and checks
#
# Requires root, iproute2 and util-linux; a scenario that needs more tools names them if missing.
# All traffic stays in the run's network namespaces, and all data in a directory under $TMPDIR. The
# namespaces and the data are removed on exit.
# Exit status: 0 PASS, 1 FAIL, 2 not tested.
set -u
script_dir=$(cd "$(dirname "$0")" && pwd)
. "$script_dir/lib.sh"

print_help() { sed -n '/^#!/d; /^#/!q; s/^# \{0,1\}//p' "$1"; } # prints a script's header comment
scenarios() { basename -s .sh "$script_dir"/scenarios/*.sh; }
usage() {
  print_help "$script_dir/run.sh"
  echo
  echo "Scenarios:"
  for name in $(scenarios); do printf '  %-16s %s\n' "$name" "$(print_help "$script_dir/scenarios/$name.sh" | head -1)"; done
}

list_jobs() {
  scenarios
  echo "life-cycle --on-disk=sqlite"
  echo "full-disk btrfs btrfs-compressed btrfs-copied btrfs-snapshot btrfs-metadata"
  echo "full-disk ext4 ext4-inodes xfs-reflink"
  echo "full-disk --members 1 btrfs btrfs-snapshot"
  echo "--groups 100 full-disk memory btrfs-snapshot"
  printf -- '--groups 100 %s\n' kill power-loss full-disk hung-disk
}

programs="" logs="" scenario="" requested_groups=""
while [ $# -gt 0 ] && [ -z "$scenario" ]; do
  case $1 in
    --programs) programs=$(realpath -e "${2:?expected a directory}") || exit 2; shift ;;
    --logs) mkdir -p "${2:?expected a directory}" && logs=$(realpath "$2"); shift ;;
    --groups) requested_groups=${2:?expected a number} groups=$2; shift ;;
    --clean) require_root; clean_all; exit ;;
    --timing) enforces_bounds=1 ;;
    --list) list_jobs; exit ;;
    -h | --help) usage; exit ;;
    -*) abort "unknown option: $1; see --help" ;;
    *) scenario=$1 ;;
  esac
  shift
done
[ -n "$scenario" ] || { usage; exit 2; }
script=$script_dir/scenarios/$scenario.sh
[ -f "$script" ] || abort "unknown scenario: $scenario; available: $(scenarios | xargs)"
case ${1:-} in -h | --help) print_help "$script"; exit ;; esac

require_root
require ip iproute2; require tc iproute2; require nsenter util-linux
[ -n "$programs" ] || abort "expected --programs DIR; \`.ci/run faults\` builds the binaries"
job="${requested_groups:+--groups $requested_groups }$scenario${*:+ $*}"
trap end_case EXIT
trap 'exit 130' INT TERM HUP
. "$script"
end_job
