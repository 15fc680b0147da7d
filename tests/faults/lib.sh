# Helpers for the scenarios: start a group of three processes, set up its network and disks, and
# clean up afterwards. Members are numbered from 1. The scenarios that take `--members` can set up
# more than three with `set_members`.
#
# Every resource of a test case is named after the case's directory, so that `clean` can find its
# namespaces, processes and mounts even if the run was killed.
#
# run.sh sets $scenario, $job (the scenario with its arguments), $programs (the directory of the
# binaries) and $logs (where to save logs).
# $groups is the number of groups in each counter-server. "The leader" is that of the first group.

. "$(dirname "${BASH_SOURCE[0]}")/../support/checks.sh"

groups=1 members="1 2 3" work_dir="" peers="" client_ns="" options=()
declare -A host ns pid

log() { printf '%s  %s\n' "$(date +%T)" "$*"; }
abort() { # REASON: ends the job because of a missing tool or permission, or a wrong argument
  echo "not tested: $*" >&2
  [ "$failed_checks" = 0 ] || end_job
  exit 2
}
require_root() { [ "$(id -u)" = 0 ] || abort "namespaces, mounts and frozen disks require root"; }
require() { command -v "$1" >/dev/null || abort "$1 is missing; on Debian: apt-get install $2"; }

fail() { # REASON: fails the job at once, because the scenario cannot continue
  check "$1" 0
  end_job
}
end_job_with_logs() { # for a failed check after which the scenario cannot continue
  tail -qn 1 "$work_dir"/*.err
  end_job
}
sleep_until() { # START_TIME SECONDS: sleeps until that long after the start
  local remaining
  remaining=$(calc "$1 + $2 - $EPOCHREALTIME" 1)
  is_true "$remaining <= 0" || sleep "$remaining"
}

# --- Setup and cleanup

begin_case() { # NAME: cleans up the previous case and creates a directory for this one
  end_case
  case_name=$1 work_dir=$(mktemp -d "${TMPDIR:-/tmp}/jraft-faults.XXXXXX")
  [ "$members" = "1 2 3" ] || case_name+=" with ${members##* } members"
  [ "$groups" = 1 ] || case_name+=" with $groups groups"
  echo $$ >"$work_dir/owner"
  log "$scenario: $case_name"
}
end_case() {
  [ -n "$work_dir" ] || return 0
  [ -z "$logs" ] || { mkdir -p "$logs/$scenario/${case_name//[ \/]/-}" && cp "$work_dir"/*.out "$work_dir"/*.err "$_" 2>/dev/null; }
  clean "$work_dir" 2>/dev/null # hides bash's reports of killed jobs
  work_dir=""
}
end_job() {
  end_case
  exit_with_result "$job"
}
clean() { # DIR: thaws and unmounts the disks, kills the processes and deletes the data
  local dir name names
  names=$(ip netns list | awk -v name="jf-${1##*.}" 'index($1, name) == 1 {print $1}')
  for dir in "$1"/data?{/node/database,}; do mountpoint -q "$dir" && fsfreeze -u "$dir" 2>/dev/null; done
  for name in $names; do ip netns pids "$name" | xargs -r kill -KILL 2>/dev/null; done
  for name in $names; do retry_for 10 has_no_processes "$name"; ip netns del "$name"; rm -rf "/etc/netns/$name"; done
  wait 2>/dev/null
  for dir in "$1"/data?{/node/database,}; do mountpoint -q "$dir" && umount "$dir"; done
  mountpoint -q "$1/pool" && umount --lazy "$1/pool" # A loop device is detached with a delay.
  rm -rf --one-file-system "$1"
}
has_no_processes() { [ -z "$(ip netns pids "$1")" ]; } # NAMESPACE
clean_all() { # cleans up the test cases that earlier runs left behind; skips runs that are still in progress
  local dir
  for dir in "${TMPDIR:-/tmp}"/jraft-faults.??????; do
    [ -d "$dir" ] && ! kill -0 "$(cat "$dir/owner")" 2>/dev/null && log "removing $dir" && clean "$dir"
  done
}

set_members() { members=$(seq -s ' ' "$1"); } # COUNT: for the network and `start_counter`

# --- Network

# Unlike `ip netns exec`, this keeps no copy of the mounts, with which a disk could not be unmounted.
exec_in_namespace() { exec nsenter --net="/run/netns/$1" "${@:2}"; } # NAMESPACE COMMAND ...
in_namespace() { (exec_in_namespace "$@"); }
create_namespace() { ip netns add "$1" && in_namespace "$1" ip link set lo up; }

set_up_shared_host() { # puts all members on one loopback interface
  local i
  client_ns=jf-${work_dir##*.}
  create_namespace "$client_ns"
  peers=""
  for i in $members; do
    ns[$i]=$client_ns host[$i]=127.0.0.1:908$i
    peers+=${peers:+,}${host[$i]}
  done
}
# Each member's eth0 is connected to a bridge in the client namespace. The bridge's interfaces are
# named `to1`, `to2` and `to3`.
set_up_separate_hosts() { # puts each member in its own namespace
  local i
  client_ns=jf-${work_dir##*.}
  create_namespace "$client_ns"
  in_namespace "$client_ns" ip link add net type bridge
  in_namespace "$client_ns" ip addr add 10.77.0.100/24 dev net
  in_namespace "$client_ns" ip link set net up
  peers=""
  for i in $members; do
    ns[$i]=$client_ns-$i host[$i]=10.77.0.$i:9080
    create_namespace "${ns[$i]}"
    in_namespace "$client_ns" ip link add "to$i" type veth peer name eth0 netns "${ns[$i]}"
    in_namespace "$client_ns" ip link set "to$i" master net up
    in_namespace "${ns[$i]}" ip addr add "10.77.0.$i/24" dev eth0
    in_namespace "${ns[$i]}" ip link set eth0 up
    peers+=${peers:+,}${host[$i]}
  done
}
bits_per_second() { sed 's/gbit/000mbit/; s/mbit/000000/' <<<"$1"; } # RATE: prints it in bits per second
limit_rate() { # NAMESPACE DEVICE RATE: limits the egress rate; the burst size allows four 64 KiB loopback packets
  in_namespace "$1" tc qdisc add dev "$2" root tbf rate "$3" burst 256kb latency 200ms
}

# The interface `to$1` normally connects member $1 to the shared bridge, which is named `net`. This
# function inserts two tap devices between them. A high-priority process relays packets between the
# tap devices, with a delay.
delay_link() { # MEMBER ONE_WAY_MS
  local bridge=delay$1 a=a$1 b=b$1 device
  in_namespace "$client_ns" ip link add "$bridge" type bridge
  for device in "$a" "$b"; do
    in_namespace "$client_ns" ip tuntap add "$device" mode tap
    in_namespace "$client_ns" ip link set "$device" txqueuelen 10000 # room for all proposals in flight
  done
  in_namespace "$client_ns" ip link set "to$1" master "$bridge"
  in_namespace "$client_ns" ip link set "$a" master "$bridge"
  in_namespace "$client_ns" ip link set "$b" master net
  for device in "$bridge" "$a" "$b"; do in_namespace "$client_ns" ip link set "$device" up; done
  in_namespace "$client_ns" nice -n -15 python3 "$script_dir/delay-link.py" "$2" "$a" "$b" 2>"$work_dir/link$1.err" &
}
set_round_trip() { # MS: delays the links between the members; needs `set_up_separate_hosts`
  local i
  require python3 python3
  for i in $members; do delay_link "$i" "$(calc "$1 / 4" 1)"; done # a round trip crosses two links twice
  sleep 1
}

# --- Disks

mount_disk() { # MEMBER SIZE [SUBDIRECTORY]: mounts a dedicated file system for the member's data
  local directory=$work_dir/data$1${3:+/$3}
  require mkfs.ext4 e2fsprogs
  mkdir -p "$directory" && truncate -s "$2" "$work_dir/disk$1" && mkfs.ext4 -q -m 0 "$work_dir/disk$1" &&
    mount -o loop "$work_dir/disk$1" "$directory" || abort "cannot mount a file system"
}
freeze() { fsfreeze -f "$work_dir/data$1"; } # MEMBER
thaw() { fsfreeze -u "$work_dir/data$1"; }
slow_fsyncs() { # MEMBER MS: delays each fsync of a running member, and adds to `tracer_pids`
  require strace strace
  strace --follow-forks --quiet=all --output=/dev/null --trace=fsync,fdatasync \
    --inject=fsync,fdatasync:delay_exit="$2"ms --attach="${pid[$1]}" &
  tracer_pids+=($!)
}
cut_power() { # kills all members, and discards what their file systems have not fsynced
  kill -KILL "${pid[@]}"
  shut_down_disks
  wait "${pid[@]}"
  remount_disks
} 2> >(grep -v Killed >&2)
shut_down_disks() {
  # EXT4_IOC_SHUTDOWN with EXT4_GOING_FLAGS_NOLOGFLUSH.
  python3 -c '
import fcntl, os, struct, sys
for path in sys.argv[1:]:
    fcntl.ioctl(os.open(path, os.O_RDONLY), 0x8004587D, struct.pack("I", 2))
' "$work_dir"/data? || abort "cannot shut down a file system"
}
remount_disks() { # waits until the files are closed
  local i
  for i in 1 2 3; do
    retry_for "$grace_seconds" umount "$work_dir/data$i" && mount -o loop "$work_dir/disk$i" "$work_dir/data$i" || abort "cannot mount a file system again"
  done
}

# --- Members. They are not started with `in_namespace`, because `$!` would then be the PID of a
# subshell instead of the member.

start_bench() { # ARGUMENT...: starts three jraft-bench processes and waits for a leader
  local i
  [ "$groups" = 1 ] || abort "this scenario supports only one group"
  for i in 1 2 3; do
    nsenter --net="/run/netns/${ns[$i]}" "$programs/jraft-bench" --self "${host[$i]}" --peers "$peers" --data "$work_dir/data$i/node" --sync true --insecure \
      --progress-ms 100 "$@" >"$work_dir/$i.out" 2>"$work_dir/$i.err" &
    pid[$i]=$!
  done
  check_within 20 "a leader is elected" has_leader || end_job_with_logs
}
start_server() { # MEMBER [OPTION...]: starts or restarts one counter-server
  ip netns exec "${ns[$1]}" "$programs/counter-server" "$work_dir/data$1/node" counter "${host[$1]}" "$peers" --insecure "${options[@]}" "${@:2}" \
    >>"$work_dir/$1.out" 2>>"$work_dir/$1.err" &
  pid[$1]=$!
}
restart_all() { local i; for i in 1 2 3; do start_server "$i" "$@"; done; } # [OPTION...]

kill_member() { kill -KILL "${pid[$1]}"; wait "${pid[$1]}" 2>/dev/null; } # MEMBER

leader() { retry_for "$grace_seconds" current_leader; } # prints its member number; waits during an election
has_leader() { current_leader >/dev/null; }
has_leader_other_than() { # MEMBER
  local current
  current=$(current_leader) && [ "$current" != "$1" ]
}
current_leader() { # prints the member number of the leader of the latest term, according to the members' logs
  local changes line term
  changes=$(grep -Hs ' role changed ' "$work_dir"/?.err | grep -v 'counter-[0-9]')
  line=$(sed -En 's/^.*(.)\.err:.* to leader \(term ([0-9]+).*/\1 \2/p' <<<"$changes" | sort -n -k 2 | tail -1)
  term=${line#* }
  [ -n "$line" ] && ! grep -q "leader (term $term) to" <<<"$changes" && echo "${line% *}"
}
highest_term() { grep -ho '(term [0-9]*)' "$work_dir"/?.err | tr -dc '0-9\n' | sort -n | tail -1; }
count_lines() { cat "$work_dir"/?.err | grep -ciE "$1"; } # PATTERN: counts the matching log lines
count_step_downs() { cat "$work_dir"/${1:-?}.err | grep -c 'role changed from leader '; } # [MEMBER]
applied() { # [MEMBER]: prints its applied entry count, or the maximum over all members
  tail -qn 200 "$work_dir"/${1:-?}.err | grep -o ' applied: [0-9]*' | awk '$2 > max {max = $2} END {print max + 0}'
}
longest_stall() { # HH:MM:SS: prints the longest interval after that time in which no new entry was applied, in seconds
  grep -h ' progress, ' "$work_dir"/?.err | sort -k 3,3 | awk -v since="$1" '
    function seconds(text, part) { split(text, part, ":"); return part[1] * 3600 + part[2] * 60 + part[3] }
    function after(text) { return (seconds(text) - seconds(since) + 86400) % 86400 }
    after($3) > 43200 { next }
    { match($0, / applied: [0-9]+/); count = substr($0, RSTART + 10, RLENGTH - 10) + 0; now = after($3) }
    now - last_apply > longest { longest = now - last_apply }
    count > max { max = count; last_apply = now }
    END { printf "%.1f", longest }'
}
has_applied_as_leader() { # MEMBER: succeeds if the member has applied new entries as leader
  grep ' progress, .*is_leader: true' "$work_dir/$1.err" | grep -o ' applied: [0-9]*' | sort -u | sed -n 2p | grep -q .
}
has_converged() { # succeeds if all members have the same applied count, and it is stable
  local count; count=$(applied 1)
  [ "$(applied 2)" = "$count" ] && [ "$(applied 3)" = "$count" ] && sleep 1.5 && [ "$(applied)" = "$count" ]
}
check_same_entries() { # checks that all jraft-bench members end with the same entries
  local all_members_agree=0
  if check_within 90 "all members have applied the same number of entries" has_converged; then
    kill -TERM "${pid[@]}"
    wait "${pid[@]}"
    all_members_agree=$(grep -ho '"applied".*' "$work_dir"/?.out | sort | uniq -c | awk '$1 == 3' | wc -l)
  fi
  log "  applied: $(applied 1), $(applied 2), $(applied 3)"
  check "all members end with the same entries" "$all_members_agree == 1"
}

# --- Diagnosis

# On a busy machine, another election can follow the one that the fault has caused. It is therefore
# a safety check that some leader change has the expected cause, and a timing check that the last
# one has it.
check_cause() { # GROUP CAUSE...: checks that a leader change had one of these causes (`none`: no change)
  local diagnosis causes expected
  [ -x "$programs/jraft-admin" ] || abort "$programs does not contain jraft-admin"
  diagnosis=$(in_namespace "$client_ns" "$programs/jraft-admin" "$peers" -g "$1" why)
  log "  ${diagnosis//$'\n'/$'\n'          }"
  causes=$(leader_change_causes "$1")
  expected=$(printf '%s\n' "${@:2}")
  check "jraft-admin why reports: ${*:2}" "$(grep -cxF "$expected" <<<"$causes") > 0" || return
  check_bound "no other leader change follows: $(xargs <<<"${causes#none$'\n'}")" "$(tail -1 <<<"$causes" | grep -cxF "$expected") > 0"
}
leader_change_causes() { # GROUP: prints `none`, and then the cause of each leader change, oldest first
  local json
  json=$(in_namespace "$client_ns" "$programs/jraft-admin" "$peers" -g "$1" why --last 100 --json)
  [[ $json == *'"changes":'* ]] || return
  echo none
  # The records in `facts` can have a code too, but only that of a diagnosis precedes these fields.
  json=${json#*\"changes\":}
  grep -oE '"code":"[a-z_]*","(facts|old_leader)"' <<<"${json%\"no_leader\":*}" | cut -d'"' -f4
}

# --- Counter clients. They address all groups, and print one line per group. They append the sums of
# their acknowledged writes, and of those with an unknown outcome, to the file `outcomes`.

start_counter() { # OPTION...: starts three servers; the options also apply to restarts
  local i
  options=("$@")
  [ "$groups" = 1 ] || options+=(--groups "$groups")
  client_command=("$programs/counter-client" --groups "$groups" --outcomes "$work_dir/outcomes" counter)
  for i in $members; do start_server "$i"; done
  check_within 20 "a leader is elected" has_leader || end_job_with_logs
  check_within 20 "every group serves a read" serves_reads || end_job_with_logs
}
client() { in_namespace "$client_ns" "${client_command[@]}" "$@" 2>>"$work_dir/client.err"; } # PEERS COMMAND ...
add() { client "$1" --timeout-ms "$2" add 1 >/dev/null; } # PEERS TIMEOUT_MS: succeeds if each group acknowledges a write
# A longer timeout would also make the client wait longer for a member that does not respond.
read_counter() { retry_for "$grace_seconds" client "$1" get; } # PEERS: prints the value of each group
serves_reads() { client "$peers" --timeout-ms 20000 get >/dev/null; }
peers_except() { tr , '\n' <<<"$peers" | grep -vF "${host[$1]}" | paste -sd,; } # MEMBER
run_load() { # CLIENTS SECONDS: generates load
  client "$peers" --timeout-ms 5000 load --concurrency "$1" --seconds "$2" >"$work_dir/load.out"
}
# The timeout outlasts the faults, so that no outcome is unknown and the sums must be exact.
start_load() { # CLIENTS [TIMEOUT_MS]: generates load until `stop_load`
  exec_in_namespace "$client_ns" "${client_command[@]}" "$peers" --timeout-ms "${2:-60000}" load --concurrency "$1" --seconds 3600 \
    >"$work_dir/load.out" 2>>"$work_dir/client.err" &
  load_pid=$!
}
stop_load() { kill -TERM "$load_pid"; wait "$load_pid"; log_load_results; }
log_load_results() {
  log "  load: $(load_field acked) acknowledged, $(load_field unknown) unknown, $(load_field failed) rejected;" \
    "longest pause of a group: $(load_field longest_gap_ms) ms"
}
load_field() { grep -o "\"$1\":[0-9]*" "$work_dir/load.out" | cut -d: -f2; } # NAME: prints a count from the last `run_load`
outcome_sums() { # prints the acknowledged and the unknown sum of each group
  awk -v groups="$groups" '{acked[$1] += $2; unknown[$1] += $3} END {for (i = 0; i < groups; i++) print acked[i] + 0, unknown[i] + 0}' "$work_dir/outcomes"
}
acked_sums() { outcome_sums | cut -d' ' -f1; }
has_caught_up_to() { # MEMBER VALUES: succeeds if its local counter of each group has reached that value
  local values
  values=$(client "${host[$1]}" --timeout-ms 1000 get --local) && paste <(echo "$values") <(echo "$2") | awk 'NF != 2 || $1 < $2 {exit 1}'
}
compare_counters() { # sets `lost` and `duplicated` to the number of groups whose counter is too low or too high
  local values total acked unknown
  values=$(read_counter "$peers") || return
  read -r total acked unknown lost duplicated < <(paste <(echo "$values") <(outcome_sums) | awk '
    { total += $1; acked += $2; unknown += $3; lost += ($1 < $2); duplicated += ($1 > $2 + $3) }
    END { print total, acked, unknown, lost, duplicated }')
  log "  counter $total; $acked acknowledged, $unknown unknown"
}
check_counter() {
  local lost duplicated start=$EPOCHREALTIME
  compare_counters || { check "the counter can be read" 0; return; }
  check_duration "$start" 10 "the counter is read"
  check "no acknowledged write is lost" "$lost == 0"
  check "no write is applied twice" "$duplicated == 0"
}
admin() { in_namespace "$client_ns" "$programs/jraft-admin" "$peers" -g counter "$@" 2>&1; } # COMMAND ...
admin_all() { in_namespace "$client_ns" "$programs/jraft-admin" --all "$@"; } # PEERS COMMAND ...
is_healthy() { admin_all "$1" status >"$work_dir/status.out" 2>&1; } # PEERS: succeeds if every member of every group is healthy
has_equal_states() { is_healthy "$peers" && admin check-hash >"$work_dir/hash.out"; }

# The scenario must define `inject_fault` and `remove_fault`. The arguments are passed to
# `check_cause`.
run_failover() { # CAUSE...: under load, runs `inject_fault LEADER`, then `remove_fault LEADER` 5 s later
  local victim others start target load_pid
  start_counter
  run_load "$((groups > 32 ? groups : 32))" 20 & load_pid=$!
  sleep 4
  victim=$(leader) others=$(peers_except "$victim")
  log "  member $victim is the leader"
  start=$EPOCHREALTIME
  inject_fault "$victim"
  check_since "$start" 5 "another member acknowledges a write" add "$others" 500
  sleep_until "$start" 5
  target=$(read_counter "$others")
  remove_fault "$victim"
  check_within 15 "the old leader catches up" has_caught_up_to "$victim" "${target:-1}"
  wait "$load_pid"
  log_load_results
  check_cause counter "$@"
  check_counter
}
