# Members are machines with names, and come back under new addresses: one after the other, then all at once.
#
# As in Kubernetes, where each new pod has another address. A machine vanishes without a word, and its member starts on
# another one 2 s later. In the end all three vanish, and each gets the address that another one had. 32 clients add all the
# time. Demands: another member acknowledges within 5 s, and after the end of all any member; each member catches up within
# 15 s; those that stay need no restart; nothing acknowledged is lost, nothing is applied twice. When a leader vanishes,
# `jraft-admin why` says `unresponsive`.

declare -A address

inside() { ip netns exec "$@"; } # also with the names of the namespace
tell_names() { # everybody learns who has which address
  local name i
  for name in "$clients_in" "${ns[@]}"; do
    mkdir -p "/etc/netns/$name"
    # Running processes see changes of this very file, not a new one in its place.
    { echo "127.0.0.1 localhost"; for i in 1 2 3; do echo "${address[$i]} member-$i"; done; } >"/etc/netns/$name/hosts"
  done
}
vanish() { # MEMBER: its machine says no last word to anybody
  inside "${ns[$1]}" ip addr flush dev eth0
  kill -KILL "${pid[$1]}"
  wait "${pid[$1]}" 2>/dev/null
}
appear() { # MEMBER ADDRESS
  local name
  address[$1]=$2
  inside "${ns[$1]}" ip addr add "$2/24" dev eth0
  tell_names
  # A real machine announces its address, so that nobody sends to the one that had it before.
  for name in "$clients_in" "${ns[@]}"; do inside "$name" ip neigh flush all; done
  start_server "$1"
}
acknowledged() { # PEERS: demands that one of them takes an addition soon
  local start=$EPOCHREALTIME took=never
  within 10 add "$1" 500 && took=$(since "$start")
  say "  an addition is acknowledged after: $took s"
  demand "a member acknowledges within 5 s" "\"$took\" != \"never\" && $took + 0 <= 5"
}
catches_up() { # MEMBER
  local start=$EPOCHREALTIME took=never target
  target=$(client "$peers" get)
  within 15 has_value "$1" "${target:-1}" && took=$(since "$start")
  say "  member $1 at ${address[$1]} has caught up after: $took s"
  demand "it catches up within 15 s" "\"$took\" != \"never\""
}

begin_case "new addresses"
three_hosts
for i in 1 2 3; do address[$i]=10.77.0.$i host[$i]=member-$i:9080; done
peers=${host[1]},${host[2]},${host[3]}
tell_names
start_counter
load 32 40 & loader=$!
sleep 2

for i in 1 2 3; do
  others=$(tr , '\n' <<<"$peers" | grep -vF "${host[$i]}" | paste -sd,)
  stayed=("${pid[@]}")
  lead=$(leader)
  say "  member $i vanishes; member $lead leads"
  vanish "$i"
  acknowledged "$others"
  [ "$lead" != "$i" ] || explained counter unresponsive
  sleep 2
  appear "$i" "10.77.0.1$i"
  catches_up "$i"
  alive=$(for one in "${stayed[@]}"; do kill -0 "$one" 2>/dev/null && echo "$one"; done | wc -l)
  demand "the other two need no restart" "$alive == 2"
done

say "  all vanish, and exchange their addresses"
for i in 1 2 3; do vanish "$i"; done
for i in 1 2 3; do appear "$i" "10.77.0.1$((i % 3 + 1))"; done
acknowledged "$peers"
for i in 1 2 3; do catches_up "$i"; done
wait "$loader"
count_load
promises_are_kept
