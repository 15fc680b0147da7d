# Restarts members under the same host names with new IP addresses, one by one, then all at once.
#
# This models Kubernetes, where each new pod gets a new address. A host disappears without closing
# its connections, and its member restarts at another address 2 s later. Finally all three disappear
# and swap addresses. 32 clients write continuously. Passes if:
# - A write is acknowledged within 5 s after each failure, and after the final restart.
# - Each member catches up within 15 s, and the other members need no restart.
# - No acknowledged write is lost, and no write is applied twice.
# - `jraft-admin why` reports `unresponsive` after the leader disappears.

declare -A address

inside() { ip netns exec "$@"; } # also uses the namespace's hosts file
tell_names() { # writes the current addresses to every namespace's hosts file
  local name i
  for name in "$clients_in" "${ns[@]}"; do
    mkdir -p "/etc/netns/$name"
    # Overwrite in place: running processes would not see a replaced file.
    { echo "127.0.0.1 localhost"; for i in 1 2 3; do echo "${address[$i]} member-$i"; done; } >"/etc/netns/$name/hosts"
  done
}
vanish() { # MEMBER: kills it without sending FIN or RST to its peers
  inside "${ns[$1]}" ip addr flush dev eth0
  kill -KILL "${pid[$1]}"
  wait "${pid[$1]}" 2>/dev/null
}
appear() { # MEMBER ADDRESS
  local name
  address[$1]=$2
  inside "${ns[$1]}" ip addr add "$2/24" dev eth0
  tell_names
  # Stands in for the gratuitous ARP that a real host would send.
  for name in "$clients_in" "${ns[@]}"; do inside "$name" ip neigh flush all; done
  start_server "$1"
}
acknowledged() { # PEERS: checks that one of them acknowledges a write within 5 s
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
