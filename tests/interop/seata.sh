#!/bin/bash
# Runs a Rust member in an Apache Seata cluster, and checks that it counts towards the quorum.
#
#   tests/interop/seata.sh [TRANSACTIONS]      transactions per step; default: 300
#
# Seata 2.0 stores its transactions in a SOFAJRaft 1.3.13 group. Here the group consists of two
# unmodified Seata servers and one Rust process, which votes and stores entries without interpreting
# them. The steps:
#   1. Start all three.
#   2. Kill the Seata follower. The leader now needs the Rust process for a quorum.
#   3. Kill the Rust process too.
#   4. Restart both.
#   5. Kill the Seata leader. The other server needs the Rust process's vote to become leader.
# A Seata client runs transactions after each step. All must commit, except after step 3, when none
# may commit. Takes about three minutes. Exit status: 0 PASS, 1 FAIL, 2 not tested.
#
# Requires Linux, Rust, iproute2, a JDK (11 or newer) and Maven, which downloads Seata. Seata
# rejects loopback addresses, so all processes run in a network namespace. Root is required only if
# unprivileged users cannot create one. Processes and files are removed on exit, except for the logs
# of a failed run.
set -u
cd "$(dirname "$0")/../.." || exit 2
. tests/interop/lib.sh

address=10.99.0.1
members=$address:9091,$address:9092,$address:9093
build_dir=$target/interop/seata
declare -A pid name=([1]="Seata server 1" [2]="Seata server 2" [3]="the Rust process")

run_in_namespace() { # COUNT: builds, runs `run_steps` in a new namespace, and cleans up
  local namespace=(unshare --net --pid --fork --kill-child) work_dir status
  require unshare "namespaces" util-linux; require ip iproute2 iproute2; require_java
  [ "$(id -u)" = 0 ] || namespace+=(--map-root-user)
  "${namespace[@]}" true || { echo "not tested: not permitted to create a network namespace; run as root" >&2; exit 2; }
  build_rust --with-admin
  build_maven tests/interop/seata "$build_dir"
  work_dir=$(new_dir seata-run)
  # When the namespace's first process exits, the kernel kills the others. With setsid, Ctrl-C
  # reaches only this script, which then kills the first process.
  setsid "${namespace[@]}" tests/interop/seata.sh --inside "$work_dir" "$1" &
  trap 'kill -KILL $!' INT TERM
  wait $!
  status=$?
  if [ "$status" = 1 ]; then log "the logs are in $work_dir"; else until rm -rf "$work_dir" 2>/dev/null; do sleep 0.1; done; fi
  exit "$status"
}

start() { # MEMBER: starts or restarts it; 1 and 2 are Seata servers, 3 is the Rust process
  mkdir -p "$work_dir/$1"
  if [ "$1" = 3 ]; then
    # The Rust process generates no load (--seconds 0). Its long election delay keeps it from
    # campaigning, because Seata's clients need a Seata server as leader.
    "$programs/jraft-bench" --group default --self "$address:9093" --peers "$members" --data "$work_dir/3/data" --sync true --insecure \
      --seconds 0 --warmup 3600 --set max_election_delay_ms=3600000 >>"$work_dir/3/out" 2>&1 &
  else
    java -Xmx512m -XX:-UsePerfData -Dserver.raftPort="909$1" -Dhttp.port="709$1" -Dservice.port="809$1" \
      -Dmembers="$members" -Ddata="$work_dir/$1" -Dspring.config.location=tests/interop/seata/application.yml \
      -cp "$build_dir/lib/*" io.seata.server.ServerApplication -p "809$1" >>"$work_dir/$1/out" 2>&1 &
  fi
  pid[$1]=$!
}
kill_member() { # MEMBER
  log "killing ${name[$1]}"
  kill -KILL "${pid[$1]}"; wait "${pid[$1]}" 2>/dev/null
  unset "pid[$1]"
}
fail() { log "FAIL: $*"; exit 1; }

find_leader() { # waits until all live members agree on a leader that serves clients; sets `leader`
  local deadline=$((SECONDS + 120)) reported i
  while [ $SECONDS -lt $deadline ]; do
    for i in "${!pid[@]}"; do kill -0 "${pid[$i]}" 2>/dev/null || fail "${name[$i]} has exited: $(tail -n 1 "$work_dir/$i/out")"; done
    reported=$(for i in "${!pid[@]}"; do "$programs/jraft-admin" "$address:909$i" --group default leader 2>/dev/null || echo none; done | sort -u)
    [[ $reported = "$address":909[12] ]] && leader=${reported##*:909} && (: >"/dev/tcp/$address/809$leader") 2>/dev/null && return
    sleep 0.2
  done
  fail "no Seata server became leader within 120 s"
}
run_transactions() { # COUNT TIMEOUT_SECONDS: runs a client against the leader; sets `committed`
  # Leave out the server's Spring classes, or the client would read its settings from Spring.
  committed=$(java -XX:-UsePerfData -Dregistry.type=file -Dconfig.type=file -Dconfig.file.name=none \
    -Dservice.vgroupMapping.default_tx_group=default -Dservice.default.grouplist="$address:809$leader" \
    -Dtransport.rpcTmRequestTimeout=5000 -cp "$build_dir/classes:$(printf '%s\n' "$build_dir"/lib/*.jar | grep -v spring-autoconfigure | paste -sd:)" \
    jraft.seata.Transactions "$1" "$2" 2>&1 | tee -a "$work_dir/client" | sed -n 's/^committed //p')
}
check_commits() { # COUNT DESCRIPTION: checks that all transactions commit
  find_leader
  run_transactions "$1" 60
  log "$2; leader: ${name[$leader]}; ${committed:-0} of $1 transactions committed"
  [ "$committed" = "$1" ] || fail "a transaction was not committed"
}

run_steps() { # COUNT: runs the five steps
  local follower applied
  ip link set lo up && ip addr add "$address/32" dev lo || exit 2
  log "starting two Seata servers and the Rust process"
  for i in 1 2 3; do start "$i"; done
  check_commits "$1" "1. all members up"

  follower=$((3 - leader))
  kill_member "$follower"
  check_commits "$1" "2. without ${name[$follower]}"

  kill_member 3
  run_transactions 1 15
  log "3. without a quorum: ${committed:-0} transactions committed in 15 s"
  [ "$committed" = 0 ] || fail "transactions committed without the Rust process, so it is not needed for the quorum"

  log "restarting ${name[$follower]} and the Rust process"
  start "$follower"; start 3
  check_commits "$1" "4. all members restored"

  kill_member "$leader"
  check_commits "$1" "5. without the old leader"

  kill -TERM "${pid[3]}"; wait "${pid[3]}"
  applied=$(grep -o '"applied":[0-9]*' "$work_dir/3/out" | tail -1 | cut -d: -f2)
  log "PASS: $((4 * $1)) of $((4 * $1)) transactions committed, none without the Rust process, which has applied $applied entries of Seata's log"
}

case ${1:-300} in
  -h | --help) print_help tests/interop/seata.sh ;;
  --inside) work_dir=$2; run_steps "$3" ;;
  0* | *[!0-9]*) echo "invalid number of transactions: $1; see --help" >&2; exit 2 ;;
  *) run_in_namespace "${1:-300}" ;;
esac
