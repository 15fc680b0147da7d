#!/bin/bash
# Tests interoperability with SOFAJRaft: runs mixed groups of Java and Rust processes under load.
#
#   tests/interop/run.sh [OPTIONS] VERSION PART   run one part with that version of SOFAJRaft
#   tests/interop/run.sh --list                   print the arguments of each job, one job per line
#
#   --programs DIR   test the binaries in DIR, instead of building them
#   --timing         also fail if a bound on a duration or on retries is missed; use this on an idle
#                    machine
#
# There are six parts. Those from `group` to `transfers` run twice on a group of three processes,
# once with a Java majority and once with a Rust majority. All parts but the first end by checking
# that all three processes have the same digest of the applied entries.
#   commands    Java's CliService adds, removes and changes voters and learners of a Rust group.
#   clients     jraft-admin changes the members of a group with a Java leader, and explains its
#               failure if it uses the wrong protocol. Over gRPC, all processes also send each other
#               an application's request.
#   group       The leader is killed with SIGKILL and restarted, until both implementations have
#               been leader and every process has been killed at least once.
#   snapshots   A follower stays down until a leader of the other implementation has compacted the
#               entries that it needs, and must then install that leader's snapshot.
#   transfers   Leadership is transferred repeatedly between the implementations. Under each leader,
#               all processes must serve reads, which use ReadIndex or a leader lease.
#   shared      Two Rust processes and a Java process share 9 groups, and lead a third of them each.
#               The groups of a Rust process share their connections. Over bolt, the Java process
#               closes these one at a time under load, and all groups must continue on all processes.
#
# `.ci/run interop` runs all jobs, which takes about ten minutes per version. If a group fails, its
# directory is kept, with the output of each process and the Java stack traces.
# Exit status: 0 passed, 1 failed, 2 not tested.
#
# Requires Rust, a JDK (11 or newer) and Maven, which downloads SOFAJRaft.
# Environment:
#   ROUNDS (5)            minimum number of leaders to kill
#   LOAD_SECONDS (6)      how long each leader generates load in the part `group`
#   IN_FLIGHT (64)        proposals in flight
#   PAYLOAD (16)          bytes per proposal
#   STATE_MIB (32)        snapshot size
#   TRANSFERS (8)         number of leadership transfers per group
#   GRPC                  1: use gRPC instead of bolt
#   PUBLISHED             1: do not work around the second SOFAJRaft bug below in any part
#   TLS                   1: use mutual TLS on all connections; requires OpenSSL 3
#
# This test can trigger a SOFAJRaft bug. After a leader is killed under load, a Java follower may
# stop responding for 15 s, several times in a row: AppendEntriesRequestProcessor.onClosed holds a
# lock while it waits for a thread that needs the same lock. The script reports this and waits. It
# is rare with the default load, and common with IN_FLIGHT=1024 PAYLOAD=1024. Under that load a Java
# follower may also lag too far behind to be elected. The part `group` then fails, because it
# requires a Java process to become leader.
#
# A second SOFAJRaft bug would stall a follower for minutes. Over bolt, the Java processes detect
# and end that stall (see StaleResponseRemover.java), and the script reports it. The parts `clients`
# and `transfers`, and all parts over gRPC, use SOFAJRaft as it is published.
set -u
cd "$(dirname "$0")/../.." || exit 2
. tests/interop/lib.sh
. tests/support/checks.sh

versions=(1.4.1 1.3.14)
parts=(commands clients group snapshots transfers shared)
ports=(19081 19082 19083)
peers=$(printf ',127.0.0.1:%s' "${ports[@]}"); peers=${peers:1}
# Each part sets `kinds`, the implementation (java or rust) of each process, and `data`, the group's
# directory. Bit N of `killed_mask` is set once the process with index N has been killed.
declare -A pid
data="" key_dir=""
# The group that the helpers refer to, and the number of groups in each process.
group=interop group_count=1

fail() { # REASON: fails the job at once
  check "$*" 0
  end_failed_job
}
end_failed_job() {
  java_is_hung && log "a Java process is hung by a SOFAJRaft bug (see --help)"
  stop_all KILL
  log "the logs are in $data"
  exit_with_result "$job"
}
require_within() { check_within "$@" || end_failed_job; } # SECONDS DESCRIPTION COMMAND...
wait_for() { require_within 40 "$@"; } # DESCRIPTION COMMAND...: the bound outlasts SOFAJRaft's hang
java_is_hung() { # saves the Java stack traces; succeeds if one shows the bug described in --help
  local i
  for i in "${!pid[@]}"; do
    [ "${kinds[$i]:-}" = java ] && kill -0 "${pid[$i]}" 2>/dev/null && jstack -l "${pid[$i]}" >"$data/${ports[$i]}.stacks" 2>&1
  done
  grep -qs 'AppendEntriesRequestProcessor.onClosed' "$data"/*.stacks
}
stop_all() { for i in "${!pid[@]}"; do kill -"$1" "${pid[$i]}" 2>/dev/null; done; wait 2>/dev/null; }
trap 'stop_all KILL; rm -rf "$data"; exit 130' INT TERM
trap 'rm -rf "$key_dir"' EXIT

start() { # INDEX: starts or restarts one process
  local i=$1 port=${ports[$1]} args
  args=(--group interop --self "127.0.0.1:$port" --peers "$peers" --data "$data/$port" --sync true --warmup 1
    --seconds "$seconds" --inflight "${IN_FLIGHT:-64}" --payload "${PAYLOAD:-16}" --progress-ms 500 --groups "$group_count" "${extra_args[@]}")
  if [ "${kinds[$i]}" = java ]; then
    if [ "$protocol" = bolt ]; then
      args+=(--close-trigger "$data/$port.close")
      [ "${PUBLISHED:-0}" = 1 ] || args+=(--remove-stale-responses true)
    fi
    # Runs a SOFAJRaft node with a Java heap of 1 GiB.
    run_sofa "$version" 1g "${args[@]}" >>"$data/$port.out" 2>>"$data/$port.err" &
  else
    # Disable log retention, because a run writes too little to trigger compaction otherwise.
    "$programs/jraft-bench" "${args[@]}" --set log_retention_bytes=0 --set read_only_options=lease_based \
      "${certificates[@]}" "${protocol_args[@]}" >>"$data/$port.out" 2>>"$data/$port.err" &
  fi
  pid[$i]=$!
}
kill_member() { # INDEX DESCRIPTION
  log "  killing ${kinds[$1]} process $(($1 + 1)), $2"
  kill -KILL "${pid[$1]}"
  wait "${pid[$1]}" 2>/dev/null
  killed_mask=$((killed_mask | 1 << $1))
}

log_failover_time() { # EPOCH_MS: prints how long after that time a Rust process became leader
  local line
  line=$(grep -h ' to leader (term ' "$data"/*.err | sort -k 3,3 | tail -1)
  line=$(date -d "${line:0:19}" +%s%3N) && [ "$line" -gt "$1" ] && log "  failover time: $((line - $1)) ms"
}

admin() { "$programs/jraft-admin" "$peers" --group "$group" "${certificates[@]}" "${protocol_args[@]}" "$@"; } # COMMAND...
find_leader() { wait_for "group $group has a leader" query_leader; } # sets `leader`
query_leader() { # sets `leader` to the index of the process that confirms this role
  local address
  address=$(admin leader 2>/dev/null) || return
  for leader in 0 1 2; do
    [ "$address" != "127.0.0.1:${ports[$leader]}" ] || return 0
  done
  return 1
}
is_leader() { query_leader && [ "$leader" = "$1" ]; } # INDEX

# A transfer fails if its target does not win within an election timeout, so a busy machine can make
# retries necessary.
transfer_to() { # INDEX: transfers leadership to that process
  local rejections=0 timeouts=0
  require_within 100 "${kinds[$1]} process $(($1 + 1)) takes over the leadership" try_transfer_to "$1"
  check_bound "fewer than 3 transfers are rejected, and none times out: $rejections and $timeouts" \
    "$rejections < 3 && $timeouts == 0"
}
try_transfer_to() { # INDEX: on failure, adds to `rejections` or `timeouts`
  local error
  if error=$(admin transfer "127.0.0.1:${ports[$1]}" 2>&1) || [[ $error == *"the transfer started"* ]]; then
    find_leader
    retry_for 2 is_leader "$1" && return
    timeouts=$((timeouts + 1))
  elif java_is_hung; then
    log "  a Java process is hung by a SOFAJRaft bug (see --help); waiting for it"
  elif [[ $error != *ECATCHUP* ]]; then # a JVM that has just started lags behind the load
    rejections=$((rejections + 1))
  fi
  log "  leadership transfer failed, retrying: $error"
  sleep 1
  return 1
}
test_group() { # KIND KIND KIND: kills and restarts processes, then compares their digests
  kinds=("$@") data=$(new_dir group) pid=() killed_mask=0 seconds=${LOAD_SECONDS:-6} extra_args=()
  local leader_kinds="" rounds=0 min_rounds=${ROUNDS:-5} i other kill_time
  log "SOFAJRaft $version: group of ${kinds[*]}"
  for i in 0 1 2; do start "$i"; done
  while [ "$killed_mask" != 7 ] || [[ $leader_kinds != *java* ]] || [[ $leader_kinds != *rust* ]] || [ "$rounds" -lt "$min_rounds" ]; do
    [ $((rounds += 1)) -le $((min_rounds + 10)) ] || fail "leaders after $rounds rounds were only: $leader_kinds"
    for i in 0 1 2; do kill -0 "${pid[$i]}" 2>/dev/null || start "$i"; done # a process exits by itself after about two minutes
    find_leader
    i=$leader
    if [ "$rounds" -gt "$min_rounds" ] && [[ $leader_kinds${kinds[$i]} != *java* ]]; then
      # Rust nodes campaign sooner, so a single Java process rarely wins an election.
      for other in 0 1 2; do [ "${kinds[$other]}" = java ] && break; done
      wait_for "the Java process catches up" is_caught_up "$other" "$i"
      transfer_to "$other"
      i=$other
    fi
    log "  ${kinds[$i]} process $((i + 1)) is the leader"
    leader_kinds+=" ${kinds[$i]}"
    sleep 3
    # From round 3 on, also kill a follower that has not been killed yet.
    for other in 0 1 2; do
      if [ "$other" != "$i" ] && [ $((killed_mask >> other & 1)) = 0 ] && [ "$rounds" -ge 3 ]; then
        kill_member "$other" "a follower"; start "$other"; sleep 3; break
      fi
    done
    kill_time=$(date +%s%3N)
    kill_member "$i" "the leader"
    sleep 1; log_failover_time "$kill_time"; start "$i"
  done
  find_leader
  i=$leader
  log "  ${kinds[$i]} process $((i + 1)) is the final leader; waiting for its load to finish"
  wait_for_convergence
  stop_all TERM
  compare_digests
}

test_snapshots() { # KIND KIND KIND: the third process needs entries that the others have compacted
  kinds=("$@") data=$(new_dir snapshots) pid=() killed_mask=0 seconds=45
  extra_args=(--snapshot-secs 5 --state-mib "${STATE_MIB:-32}")
  local i applied_at_kill snapshot_index
  log "SOFAJRaft $version: a ${kinds[2]} follower installs the snapshot of a ${kinds[0]} leader"
  for i in 0 1 2; do start "$i"; done
  find_leader
  require_within 30 "the follower applies entries" has_applied 2 1
  applied_at_kill=$(applied 2)
  kill_member 2 "which stays down for 20 s"
  # If the killed process was the leader, two SOFAJRaft members may take many seconds to elect a new
  # one, and one of them may then hang (see --help). They compact nothing until they commit again,
  # so start the 20 s only once they have applied more than the killed process can have stored.
  find_leader
  i=$leader
  wait_for "the other two processes commit" has_applied "$i" $(($(applied "$i") + 5000))
  sleep 20
  find_leader
  i=$leader
  log "  applied entries: $applied_at_kill on the follower, $(applied "$i") on the leader, ${kinds[$i]} process $((i + 1))"
  start 2
  require_within 30 "the follower installs a snapshot" has_snapshot_after 2 "$applied_at_kill"
  snapshot_index=$(last_snapshot 2)
  log "  installed a snapshot with $snapshot_index entries (leader: $(applied "$i")); waiting for the load to finish"
  wait_for_convergence
  # One snapshot must suffice, except under a Java leader, which may compact entries that its
  # follower still needs.
  [ "${kinds[$i]}" = java ] || check_bound "the follower needs only one snapshot" "$(last_snapshot 2) == $snapshot_index"
  stop_all TERM
  compare_digests
}
test_transfers() { # KIND KIND KIND: transfers leadership between the implementations
  kinds=("$@") data=$(new_dir transfers) pid=() killed_mask=0 seconds=20 extra_args=()
  local i successor PUBLISHED=1
  log "SOFAJRaft $version: leadership transfers in a group of ${kinds[*]}"
  for i in 0 1 2; do start "$i"; done
  for _ in $(seq 1 "${TRANSFERS:-8}"); do
    find_leader
    i=$leader
    for successor in 2 1 0; do [ "${kinds[$successor]}" != "${kinds[$i]}" ] && break; done
    check_reads "${kinds[$i]}"
    transfer_to "$successor"
    log "  ${kinds[$i]} process $((i + 1)) transferred leadership to ${kinds[$successor]} process $((successor + 1))"
  done
  wait_for_convergence
  stop_all TERM
  compare_digests
}
# When a connection closes, SOFAJRaft drops the pending responses to that sender in all groups, also
# those to requests on its other connections.
test_shared() { # several groups share the connections to one Java process
  kinds=(rust rust java) data=$(new_dir shared) pid=() killed_mask=0 seconds=3600
  # The load lasts until the trigger exists. Its rate must not saturate a JVM that has just started.
  extra_args=(--rate 100 --stop-trigger "$data/stop")
  local group group_count=9 names=(interop interop-{1..8}) i
  log "SOFAJRaft $version: $group_count groups in processes of ${kinds[*]}"
  for i in 0 1 2; do start "$i"; done
  wait_for "the Java process applies entries in all groups" has_applied 2 "$(printf '1\n%.0s' "${names[@]}")"
  for i in "${!names[@]}"; do group=${names[$i]}; transfer_to $((i % 3)); done
  [ "$protocol" = grpc ] || close_connections
  for group in "${names[@]}"; do
    find_leader
    check_reads "${kinds[$leader]}"
  done
  kill_member 0 "to restart it under load"
  start 0
  wait_for "the restarted process catches up" is_caught_up 0 1
  for group in "${names[@]}"; do transfer_to 0; done
  touch "$data/stop"
  wait_for_convergence
  stop_all TERM
  compare_digests
}
close_connections() { # makes the Java process close its connections, after which all groups must continue
  local i targets connections start
  for _ in $(seq 1 8); do
    wait_for "each group has a load" has_applied 2 "$(applied_by_group 0 | awk '{print $1 + 100}')"
    start=$SECONDS
    touch "$data/${ports[2]}.close"
    wait_for "the Java process closes a connection" test ! -e "$data/${ports[2]}.close"
    sleep 1
    # The leader of a group has applied the most.
    targets=$(paste <(applied_by_group 0) <(applied_by_group 1) <(applied_by_group 2) |
      awk '{max = $1 > $2 ? $1 : $2; print (max > $3 ? max : $3)}')
    for i in 0 1 2; do wait_for "all groups continue on process $((i + 1))" has_applied "$i" "$targets"; done
    connections=$(grep -o 'closing 1 of [0-9]*' "$data/${ports[2]}.err" | tail -1)
    log "  $connections connections; all groups have caught up after $((SECONDS - start)) s"
    [ "${connections##* }" -lt "$group_count" ] || fail "the groups do not share their connections"
  done
}
test_commands() { # changes the membership of a Rust group with Java's CliService
  data=$(new_dir commands) pid=()
  local i all_ports=("${ports[@]}" 19084 19085) self
  log "SOFAJRaft $version: CliService administers a Rust group"
  for i in "${!all_ports[@]}"; do
    self=127.0.0.1:${all_ports[$i]}
    # The last two processes start outside the group: `-` is an empty initial configuration.
    "$programs/counter-server" "$data/$i" commands "$self" "$([ "$i" -lt 3 ] && echo "$peers" || echo -)" "${certificates[@]}" "${protocol_args[@]}" >"$data/$i.out" 2>&1 &
    pid[$i]=$!
  done
  for i in "${!all_ports[@]}"; do
    require_within 10 "process $((i + 1)) starts" grep -qs ^ready "$data/$i.out"
  done
  main_class=jraft.bench.CliCheck run_sofa "$version" 256m commands "$peers" 127.0.0.1:19084 127.0.0.1:19085 >"$data/cli.out" 2>"$data/cli.err" &
  wait $! || fail "$(grep -v '^[0-9 :]*\[' "$data/cli.out" | tail -1)"
  sed 's/^/            /' "$data/cli.out" >&2
  stop_all TERM
  rm -rf "$data"
}
test_clients() { # sends the requests of tools and applications to a mixed group
  kinds=(java java rust) data=$(new_dir clients) pid=() killed_mask=0 seconds=3 extra_args=(--rate 100)
  local i PUBLISHED=1 rust_member=127.0.0.1:${ports[2]}
  [ "$protocol" = bolt ] || extra_args+=(--check-requests true)
  log "SOFAJRaft $version: clients of a group of ${kinds[*]}"
  for i in 0 1 2; do start "$i"; done
  for i in 0 1 2; do wait_for "process $((i + 1)) applies entries" has_applied "$i" 1; done
  transfer_to 0
  admin remove "$rust_member" >&2 && admin add "$rust_member" >&2 || fail "jraft-admin cannot change the members"
  for i in 0 2; do check_wrong_protocol "$i"; done
  [ "$protocol" = bolt ] || check_application_requests
  wait_for_convergence
  stop_all TERM
  compare_digests
}
check_wrong_protocol() { # INDEX: the error of jraft-admin must name the protocol of that process
  local error peers=127.0.0.1:${ports[$1]} certificates=() protocol_args=() expected="uses gRPC"
  [ "${TLS:-0}" != 1 ] || return 0
  [ "$protocol" = grpc ] || protocol_args=(--grpc) expected="may use bolt"
  error=$(admin leader 2>&1)
  [[ $error == *"$expected"* ]] || fail "the error does not name the protocol: $error"
  log "  with the wrong protocol: $error"
}
check_application_requests() {
  local port
  for port in "${ports[@]}"; do
    wait_for "the application requests from $port succeed" grep -q 'application requests passed' "$data/$port.err"
  done
  grep -q 'UNKNOWN: expected 100% hello' "$data/${ports[0]}.err" || fail "Java does not receive an application's error"
  log "  all processes have exchanged application requests"
}
check_reads() { # LEADER_KIND: checks that every process completes reads
  require_within 10 "every process completes reads under a $1 leader" has_more_reads_than "$(reads_by_process)"
}
has_more_reads_than() { paste <(echo "$1") <(reads_by_process) | awk '$2 <= $1 {exit 1}'; } # COUNTS: one count per process
reads_by_process() { local i; for i in 0 1 2; do reads "$i"; done; }
progress() { grep "progress, .*group: $group\$" "$data/${ports[$1]}.err" | tail -1; } # INDEX: prints that process's last progress line
reads() { progress "$1" | grep -o ' reads: [0-9]*' | grep -oE '[0-9]+$' || echo 0; } # INDEX: prints how many reads that process has completed
applied() { progress "$1" | grep -o ' applied: [0-9]*' | cut -d: -f2 | tr -d ' '; } # INDEX: prints how many entries that process has applied
has_applied() { paste <(applied_by_group "$1") <(echo "$2") | awk 'NF != 2 || $1 < $2 {exit 1}'; } # INDEX COUNTS: one count per group
is_caught_up() { has_applied "$1" "$(applied_by_group "$2"; sleep 0.5)"; } # INDEX LEADER: lags by at most one progress line
applied_by_group() { local group; for group in interop $(seq -f interop-%g $((group_count - 1))); do applied "$1"; done; } # INDEX
has_snapshot_after() { [ "$(last_snapshot "$1")" -gt "$2" ]; } # INDEX ENTRIES
last_snapshot() { # INDEX: prints the approximate index of that process's last loaded snapshot, or 0
  grep -oE '(snapshot loaded: |installed snapshot.* index: )[0-9]+' "$data/${ports[$1]}.err" | tail -1 | grep -oE '[0-9]+$' || echo 0
}

wait_for_convergence() {
  local counts=""
  check_within 100 "the applied counts are equal and stable" has_converged && return
  log "  applied counts: $(xargs <<<"$counts")"
  end_failed_job
}
has_converged() { # updates `counts`; succeeds if they are equal, and unchanged since the last call
  local i before=$counts
  java_is_hung && log "  a Java process is hung by a SOFAJRaft bug (see --help); waiting for it"
  sleep 3
  counts=$(for i in 0 1 2; do applied_by_group "$i" | paste -sd,; done)
  [ "$counts" = "$before" ] && [ "$(sort -u <<<"$counts" | wc -l)" = 1 ]
}

compare_digests() { # compares the final digests of the three processes
  local states rates
  states=$(for port in "${ports[@]}"; do grep digest "$data/$port.out" | tail -n "$group_count" | grep -o '"applied.*' | paste -sd' '; done)
  sed 's/^/            /' <<<"$states" >&2
  [ "$(wc -w <<<"$states")" = $((3 * group_count)) ] && [ "$(sort -u <<<"$states" | wc -l)" = 1 ] || fail "the digests differ"
  grep -hE 'panic|log divergence:|conflicts with its committed entries' "$data"/*.err && fail "a process reported a panic or a log divergence"
  grep -q 'removed a stale response' "$data"/*.err && log "  a stale response stalled a Java process (see --help)"
  rates=$(grep -ho '"peer":"[a-z-]*","ops_per_s":[0-9]*' "$data"/*.out | tr -d '"' | sed 's/peer://; s/,ops_per_s:/ /' | paste -sd';')
  log "  digests are equal${rates:+; ops/s under load: $rates}"
  rm -rf "$data"
}

list_jobs() {
  local version part
  for version in "${versions[@]}"; do
    for part in "${parts[@]}"; do echo "$version $part"; done
  done
}
usage_error() {
  echo "$*; see --help" >&2
  exit 2
}

needs_build=1
while [[ ${1:-} == -* ]]; do
  case $1 in
    --programs)
      # The path is relative to the caller's directory, which this script has left.
      programs=$(cd "$OLDPWD" && realpath -e "${2:?expected a directory}") || exit 2
      needs_build=0
      shift
      ;;
    --timing) enforces_bounds=1 ;;
    --list) list_jobs; exit ;;
    -h | --help) print_help tests/interop/run.sh; exit ;;
    *) usage_error "unknown option: $1" ;;
  esac
  shift
done
[ $# = 2 ] || usage_error "expected a version and a part"
version=$1 part=$2 job="$1 $2 over $protocol"
[[ " ${parts[*]} " == *" $part "* ]] || usage_error "unknown part: $part"
[ "$protocol${TLS:-0}" != grpc1 ] || usage_error "gRPC has no TLS: unset GRPC or TLS"

require_java
[ "$needs_build" = 0 ] || build_rust --with-admin
build_sofa "$version"
if [ "${TLS:-0}" = 1 ]; then
  job+=" with TLS"
  key_dir=$(new_dir keys)
  make_certificates "$key_dir"
fi
case $part in
  group | snapshots | transfers)
    "test_$part" java java rust
    "test_$part" rust rust java
    ;;
  *) "test_$part" ;;
esac
exit_with_result "$job"
