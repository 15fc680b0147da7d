#!/bin/bash
# Runs a Rust member in an Apache Seata cluster, and checks that it counts towards the quorum.
#
#   tests/interop/seata.sh [TRANSACTIONS]      per step; default: 300
#
# Seata 2.0 stores its transactions in a SOFAJRaft 1.3.13 group. Here the group consists of two
# unmodified Seata servers and one Rust process, which votes and stores entries without interpreting
# them. The steps:
#   1. Start all three.
#   2. Kill the Seata follower. The leader now needs the Rust process for a quorum.
#   3. Kill the Rust process too.
#   4. Restart both.
#   5. Kill the Seata leader. The other server needs the Rust process's vote to become leader.
# Every transaction of a Seata client must commit in steps 1, 2, 4 and 5, and none in step 3. Takes
# about three minutes. Exit status: 0 PASS, 1 FAIL, 2 not tested.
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
built=$target/interop/seata
declare -A pid name=([1]="Seata server 1" [2]="Seata server 2" [3]="our process")

outside() { # COUNT: builds, runs `inside` in a new namespace, and cleans up
  local namespace=(unshare --net --pid --fork --kill-child) work status
  need unshare "namespaces" util-linux; need ip "the tool ip" iproute2; need_java
  [ "$(id -u)" = 0 ] || namespace+=(--map-root-user)
  "${namespace[@]}" true || { echo "not tested: no right to make a network namespace; try it as root" >&2; exit 2; }
  build_ours --with-tools
  maven tests/interop/seata "$built"
  work=$(new_folder seata-run)
  # When the namespace's first process exits, the kernel kills the others. With setsid, Ctrl-C
  # reaches only this script, which then kills that process.
  setsid "${namespace[@]}" tests/interop/seata.sh --inside "$work" "$1" &
  trap 'kill -KILL $!' INT TERM
  wait $!
  status=$?
  if [ "$status" = 1 ]; then say "the logs are in $work"; else until rm -rf "$work" 2>/dev/null; do sleep 0.1; done; fi
  exit "$status"
}

start() { # MEMBER: starts or restarts it; 1 and 2 are Seata servers, 3 is the Rust process
  mkdir -p "$work/$1"
  if [ "$1" = 3 ]; then
    # Generates no load, and almost never campaigns: Seata's clients need a Seata server as leader.
    "$programs/jraft-bench" --group default --self "$address:9093" --peers "$members" --data "$work/3/data" --sync true \
      --seconds 0 --warmup 3600 --set max_election_delay_ms=3600000 >>"$work/3/out" 2>&1 &
  else
    java -Xmx512m -XX:-UsePerfData -Dserver.raftPort="909$1" -Dhttp.port="709$1" -Dservice.port="809$1" \
      -Dmembers="$members" -Ddata="$work/$1" -Dspring.config.location=tests/interop/seata/application.yml \
      -cp "$built/lib/*" io.seata.server.ServerApplication -p "809$1" >>"$work/$1/out" 2>&1 &
  fi
  pid[$1]=$!
}
kill_one() { # MEMBER
  say "SIGKILL for ${name[$1]}"
  kill -KILL "${pid[$1]}"; wait "${pid[$1]}" 2>/dev/null
  unset "pid[$1]"
}
fail() { say "FAIL: $*"; exit 1; }

find_leader() { # waits until all live members agree on a leader that serves clients; sets `leads`
  local end=$((SECONDS + 120)) named i
  while [ $SECONDS -lt $end ]; do
    for i in "${!pid[@]}"; do kill -0 "${pid[$i]}" 2>/dev/null || fail "${name[$i]} has ended: $(tail -n 1 "$work/$i/out")"; done
    named=$(for i in "${!pid[@]}"; do "$programs/who-leads" default "$address:909$i" 2>/dev/null || echo nobody; done | sort -u)
    [[ $named = "$address":909[12] ]] && leads=${named##*:909} && (: >"/dev/tcp/$address/809$leads") 2>/dev/null && return
    sleep 0.2
  done
  fail "no Seata server has come to lead within 120 s"
}
transact() { # COUNT TIMEOUT_SECONDS: runs a client against the leader; sets `committed`
  # Leave out the server's Spring classes, or the client would read its settings from Spring.
  committed=$(java -XX:-UsePerfData -Dregistry.type=file -Dconfig.type=file -Dconfig.file.name=none \
    -Dservice.vgroupMapping.default_tx_group=default -Dservice.default.grouplist="$address:809$leads" \
    -Dtransport.rpcTmRequestTimeout=5000 -cp "$built/classes:$(printf '%s\n' "$built"/lib/*.jar | grep -v spring-autoconfigure | paste -sd:)" \
    jraft.seata.Transactions "$1" "$2" 2>&1 | tee -a "$work/client" | sed -n 's/^committed //p')
}
step() { # COUNT DESCRIPTION: checks that all transactions commit
  find_leader
  transact "$1" 60
  say "$2; ${name[$leads]} leads: ${committed:-0} of $1 transactions committed"
  [ "$committed" = "$1" ] || fail "a transaction was not committed"
}

inside() { # COUNT
  local follower applied
  ip link set lo up && ip addr add "$address/32" dev lo || exit 2
  say "starting two Seata servers and our process"
  for i in 1 2 3; do start "$i"; done
  step "$1" "1. all three run"

  follower=$((3 - leads))
  kill_one "$follower"
  step "$1" "2. without ${name[$follower]}"

  kill_one 3
  transact 1 15
  say "3. without both: ${committed:-0} transactions committed in 15 s"
  [ "$committed" = 0 ] || fail "transactions are committed without our process: it proves nothing"

  say "starting ${name[$follower]} and our process again"
  start "$follower"; start 3
  step "$1" "4. all three run again"

  kill_one "$leads"
  step "$1" "5. without the server that led"

  kill -TERM "${pid[3]}"; wait "${pid[3]}"
  applied=$(grep -o '"applied":[0-9]*' "$work/3/out" | tail -1 | cut -d: -f2)
  say "PASS: $((4 * $1)) of $((4 * $1)) transactions committed, none without our process, which has applied $applied entries of Seata's log"
}

case ${1:-300} in
  -h | --help) help_of tests/interop/seata.sh ;;
  --inside) work=$2; inside "$3" ;;
  0* | *[!0-9]*) echo "not a number of transactions: $1; see --help" >&2; exit 2 ;;
  *) outside "${1:-300}" ;;
esac
