# Helpers for the scenarios: start a group of three processes, set up its network and disks, and
# clean up afterwards. Members are numbered 1 to 3.
#
# Every resource of a test case is named after the case's directory, so that `clean` can find its
# namespaces, processes and mounts even if the run was killed.

broken=0 work="" peers="" clients_in="" options=()
declare -A host ns pid

say() { printf '%s  %s\n' "$(date +%T)" "$*"; }
abort() { echo "not tested: $*" >&2; exit 2; }
need_root() { [ "$(id -u)" = 0 ] || abort "namespaces, mounts and frozen disks need root"; }
need() { command -v "$1" >/dev/null || abort "$1 is missing; on Debian: apt-get install $2"; }

demand() { # TEXT CONDITION: checks an awk condition, and counts a failure if it is false
  if awk "BEGIN {exit !($2)}"; then say "  holds   $1"; else say "  BROKEN  $1"; broken=$((broken + 1)); fi
}
within() { # SECONDS COMMAND...: retries the command until it succeeds, or fails on timeout
  local end=$((${EPOCHREALTIME/./} + $1 * 1000000)); shift
  until "$@"; do [ "${EPOCHREALTIME/./}" -lt "$end" ] || return 1; sleep 0.1; done
}
calc() { awk "BEGIN {printf \"%.${2:-0}f\", ($1)}"; }
since() { calc "$EPOCHREALTIME - $1" 1; } # TIME: prints the elapsed seconds

# --- Setup and cleanup

begin_case() { # NAME: cleans up the previous case and creates a directory for this one
  end_case
  case_name=$1 work=$(mktemp -d "${TMPDIR:-/tmp}/jraft-faults.XXXXXX")
  echo $$ >"$work/owner"
  say "$scenario: $1"
}
end_case() {
  [ -n "$work" ] || return 0
  [ -z "$logs" ] || { mkdir -p "$logs/$scenario/${case_name//[ \/]/-}" && cp "$work"/*.out "$work"/*.err "$_" 2>/dev/null; }
  clean "$work" 2>/dev/null # hides bash's reports of killed jobs
  work=""
}
clean() { # DIR: thaws and unmounts the disks, kills the processes and deletes the data
  local dir name names
  names=$(ip netns list | awk -v name="jf-${1##*.}" 'index($1, name) == 1 {print $1}')
  for dir in "$1"/data?; do mountpoint -q "$dir" && fsfreeze -u "$dir" 2>/dev/null; done
  for name in $names; do ip netns pids "$name" | xargs -r kill -KILL 2>/dev/null; done
  for name in $names; do within 10 is_empty "$name"; ip netns del "$name"; rm -rf "/etc/netns/$name"; done
  wait 2>/dev/null
  for dir in "$1"/data?; do mountpoint -q "$dir" && umount "$dir"; done
  rm -rf --one-file-system "$1"
}
is_empty() { [ -z "$(ip netns pids "$1")" ]; }
clean_all() { # cleans up after runs that are no longer alive
  local dir
  for dir in "${TMPDIR:-/tmp}"/jraft-faults.??????; do
    [ -d "$dir" ] && ! kill -0 "$(cat "$dir/owner")" 2>/dev/null && say "removing $dir" && clean "$dir"
  done
}

# --- Network

inside() { nsenter --net="/run/netns/$1" "${@:2}"; } # NAMESPACE COMMAND ...
namespace() { ip netns add "$1" && inside "$1" ip link set lo up; }

one_host() { # puts all members on one loopback interface
  local i
  clients_in=jf-${work##*.}
  namespace "$clients_in"
  for i in 1 2 3; do ns[$i]=$clients_in host[$i]=127.0.0.1:908$i; done
  peers=${host[1]},${host[2]},${host[3]}
}
three_hosts() { # one namespace per member; its eth0 is port toN of the clients' bridge `net`
  local i
  clients_in=jf-${work##*.}
  namespace "$clients_in"
  inside "$clients_in" ip link add net type bridge
  inside "$clients_in" ip addr add 10.77.0.100/24 dev net
  inside "$clients_in" ip link set net up
  for i in 1 2 3; do
    ns[$i]=$clients_in-$i host[$i]=10.77.0.$i:9080
    namespace "${ns[$i]}"
    inside "$clients_in" ip link add "to$i" type veth peer name eth0 netns "${ns[$i]}"
    inside "$clients_in" ip link set "to$i" master net up
    inside "${ns[$i]}" ip addr add "10.77.0.$i/24" dev eth0
    inside "${ns[$i]}" ip link set eth0 up
  done
  peers=${host[1]},${host[2]},${host[3]}
}
bits() { sed 's/gbit/000mbit/; s/mbit/000000/' <<<"$1"; } # RATE: prints it in bits per second
slow() { # NAMESPACE DEVICE RATE: limits the egress rate; the burst fits four loopback packets
  inside "$1" tc qdisc add dev "$2" root tbf rate "$3" burst 256kb latency 200ms
}

# --- Disks

own_disk() { # MEMBER SIZE: mounts a dedicated file system for the member's data
  need mkfs.ext4 e2fsprogs
  mkdir "$work/data$1" && truncate -s "$2" "$work/disk$1" && mkfs.ext4 -q -m 0 "$work/disk$1" &&
    mount -o loop "$work/disk$1" "$work/data$1" || abort "cannot mount a file system"
}
freeze() { fsfreeze -f "$work/data$1"; } # MEMBER
thaw() { fsfreeze -u "$work/data$1"; }

# --- Members. They are not started with `inside`, because `$!` would then be a subshell.

start_bench() { # ARGUMENT...: starts three jraft-bench processes and waits for a leader
  local i
  for i in 1 2 3; do
    nsenter --net="/run/netns/${ns[$i]}" "$programs/jraft-bench" --self "${host[$i]}" --peers "$peers" --data "$work/data$i/node" --sync true \
      --progress-ms 100 "$@" >"$work/$i.out" 2>"$work/$i.err" &
    pid[$i]=$!
  done
  within 20 leader >/dev/null || abort "no leader after 20 s: $(tail -qn 1 "$work"/*.err)"
}
start_server() { # MEMBER: starts or restarts one counter-server
  ip netns exec "${ns[$1]}" "$programs/counter-server" "$work/data$1/node" counter "${host[$1]}" "$peers" "${options[@]}" \
    >>"$work/$1.out" 2>>"$work/$1.err" &
  pid[$1]=$!
}

leader() { # prints the leader of the latest term, according to the members' logs
  local line term
  line=$(grep -Eo '[a-z]+ of term [0-9]+ becomes leader of term [0-9]+' "$work"/?.err | sort -n -k 9 | tail -1)
  term=${line##* }
  [ -n "$line" ] && ! grep -q "leader of term $term becomes" "$work"/?.err && basename "${line%%.err*}"
}
lost_leads() { cat "$work"/?.err | grep -c 'INFO leader of term [0-9]* becomes'; } # counts step-downs
applied() { # [MEMBER]: prints its applied entry count, or the maximum over all members
  tail -qn 200 "$work"/${1:-?}.err | grep -o ' applied: [0-9]*' | awk '$2 > most {most = $2} END {print most + 0}'
}
longest_stall() { # HH:MM:SS: prints the longest time since then without an apply, in seconds
  grep -h ' progress, ' "$work"/?.err | sort -k 3,3 | awk -v since="$1" '
    function seconds(text, part) { split(text, part, ":"); return part[1] * 3600 + part[2] * 60 + part[3] }
    function after(text) { return (seconds(text) - seconds(since) + 86400) % 86400 }
    after($3) > 43200 { next }
    { match($0, / applied: [0-9]+/); count = substr($0, RSTART + 10, RLENGTH - 10) + 0; now = after($3) }
    now - grown > longest { longest = now - grown }
    count > most { most = count; grown = now }
    END { printf "%.1f", longest }'
}
commits() { # MEMBER: succeeds if it has applied new entries as leader
  grep ' progress, .*is_leader: true' "$work/$1.err" | grep -o ' applied: [0-9]*' | sort -u | sed -n 2p | grep -q .
}
at_rest() { # succeeds if all members have the same applied count, and it is stable
  local count; count=$(applied 1)
  [ "$(applied 2)" = "$count" ] && [ "$(applied 3)" = "$count" ] && sleep 1.5 && [ "$(applied)" = "$count" ]
}
caught_up() { # checks that all jraft-bench members end with the same entries
  local states=0
  if within 90 at_rest; then
    kill -TERM "${pid[@]}"
    wait "${pid[@]}"
    states=$(grep -ho '"applied".*' "$work"/?.out | sort | uniq -c | awk '$1 == 3' | wc -l)
  fi
  say "  applied: $(applied 1), $(applied 2), $(applied 3)"
  demand "all members have the same entries in the end" "$states == 1"
}

# --- Diagnosis

explained() { # GROUP CAUSE...: checks the cause of the last leader change (`none`: no change)
  local told code known
  [ -x "$programs/jraft-admin" ] || { say "  NOT TESTED: $programs has no jraft-admin to ask why"; return; }
  told=$(inside "$clients_in" "$programs/jraft-admin" "$1" "$peers" why)
  say "  ${told//$'\n'/$'\n'          }"
  code=$(inside "$clients_in" "$programs/jraft-admin" "$1" "$peers" why --json)
  case $code in
    *'"changes":[]'*) code=none ;;
    *'"changes":'*) code=$(grep -o '"code":"[a-z_]*"' <<<"${code#*\"changes\":}" | head -1 | cut -d'"' -f4) ;;
    *) code=unanswered ;;
  esac
  case " ${*:2} " in *" $code "*) known=1 ;; *) known=0 ;; esac
  demand "the cause is told: ${*:2}" "$known == 1"
}

# --- Counter clients, with a tally of acknowledged writes

start_counter() { # OPTION...: starts three servers; the options also apply to restarts
  local i
  options=("$@") acked=0 unknown=0
  for i in 1 2 3; do start_server "$i"; done
  within 20 leader >/dev/null || abort "no leader after 20 s: $(tail -qn 1 "$work"/*.err)"
}
client() { inside "$clients_in" "$programs/counter-client" counter "$@" 2>>"$work/client.err"; } # PEERS COMMAND ...
add() { # PEERS TIMEOUT_MS: adds 1, and succeeds if the write is acknowledged
  client "$1" --timeout-ms "$2" add 1 >/dev/null
  case $? in 0) acked=$((acked + 1)) ;; 3) unknown=$((unknown + 1)); false ;; *) false ;; esac
}
load() { # CLIENTS SECONDS: generates load; `count_load` adds the result to the tally
  client "$peers" --timeout-ms 5000 load --concurrency "$1" --seconds "$2" >"$work/load.out"
}
count_load() {
  acked=$((acked + $(field acked))) unknown=$((unknown + $(field unknown)))
  say "  load: $(field acked) acknowledged, $(field unknown) unknown, $(field failed) refused"
}
field() { grep -o "\"$1\":[0-9]*" "$work/load.out" | cut -d: -f2; }
value_of() { # MEMBER: prints its local counter value
  client "${host[$1]}" --timeout-ms 1000 watch --every-ms 10 | head -1 | grep -o 'counter [0-9]*' | cut -d' ' -f2
}
has_value() { [ "$(value_of "$1")" -ge "$2" ] 2>/dev/null; } # MEMBER VALUE
promises_are_kept() {
  local value
  value=$(client "$peers" get) || { demand "the counter can be read" 0; return; }
  say "  counter $value; $acked acknowledged, $unknown unknown"
  demand "nothing acknowledged is lost" "$value >= $acked"
  demand "nothing is applied twice" "$value <= $acked + $unknown"
}

fail_over() { # CAUSE...: under load, runs `harm LEADER`, then `heal LEADER` 5 s later
  local victim others start took=never follows=never target loader
  start_counter
  load 32 20 & loader=$!
  sleep 4
  victim=$(leader) others=$(tr , '\n' <<<"$peers" | grep -vF "${host[$victim]}" | paste -sd,)
  start=$EPOCHREALTIME
  harm "$victim"
  within 10 add "$others" 500 && took=$(since "$start")
  sleep "$(calc "5 > $(since "$start") ? 5 - $(since "$start") : 0" 1)"
  target=$(client "$others" get)
  start=$EPOCHREALTIME
  heal "$victim"
  within 15 has_value "$victim" "${target:-1}" && follows=$(since "$start")
  wait "$loader"
  count_load
  say "  member $victim led; another one acknowledges after: $took s; the victim has caught up after: $follows s"
  demand "another member acknowledges within 5 s" "\"$took\" != \"never\" && $took + 0 <= 5"
  demand "the victim catches up within 15 s" "\"$follows\" != \"never\""
  explained counter "$@"
  promises_are_kept
}
