# Restarts members under the same host names with new IP addresses, one by one, then all at once.
#
# This models Kubernetes, where each new pod gets a new address. A host disappears without closing
# its connections, and its member restarts at another address 2 s later. Finally all three hosts
# disappear, and each member restarts at the previous address of another. Throughout, 32 clients
# write continuously. Passes if:
# - A write is acknowledged within 5 s after each failure, and after the final restart.
# - Each member catches up within 15 s, and the other members need no restart.
# - No acknowledged write is lost, and no write is applied twice.
# - `jraft-admin why` reports `unresponsive` after the leader disappears.

declare -A address

exec_in_namespace() { exec ip netns exec "$@"; } # runs a command with the namespace's network and hosts file
write_hosts_files() { # writes the current addresses to every namespace's hosts file
  local name i
  for name in "$client_ns" "${ns[@]}"; do
    mkdir -p "/etc/netns/$name"
    # Overwrite in place: running processes would not see a replaced file.
    { echo "127.0.0.1 localhost"; for i in 1 2 3; do echo "${address[$i]} member-$i"; done; } >"/etc/netns/$name/hosts"
  done
}
kill_host() { # MEMBER: removes its IP address and kills it, so its peers receive no FIN or RST
  in_namespace "${ns[$1]}" ip addr flush dev eth0
  kill -KILL "${pid[$1]}"
  wait "${pid[$1]}" 2>/dev/null
}
restart_at() { # MEMBER ADDRESS: restarts the member at a new IP address
  local name
  address[$1]=$2
  in_namespace "${ns[$1]}" ip addr add "$2/24" dev eth0
  write_hosts_files
  # Flush the ARP caches. A real host would update them by sending a gratuitous ARP packet.
  for name in "$client_ns" "${ns[@]}"; do in_namespace "$name" ip neigh flush all; done
  start_server "$1"
}
check_write() { check_within 5 "a write is acknowledged" add "$1" 500; } # PEERS
check_catch_up() { # MEMBER
  local target
  target=$(read_counter "$peers")
  check_within 15 "member $1 at ${address[$1]} catches up" has_caught_up_to "$1" "${target:-1}"
}

begin_case "new addresses"
set_up_separate_hosts
for i in 1 2 3; do address[$i]=10.77.0.$i host[$i]=member-$i:9080; done
peers=${host[1]},${host[2]},${host[3]}
write_hosts_files
start_counter
run_load 32 40 & load_pid=$! # 32 clients for 40 s
sleep 2

for i in 1 2 3; do
  others=$(peers_except "$i")
  old_pids=("${pid[@]}")
  old_leader=$(leader)
  log "  killing the host of member $i; member $old_leader is the leader"
  kill_host "$i"
  check_write "$others"
  [ "$old_leader" != "$i" ] || check_cause counter unresponsive # group name, expected cause
  sleep 2
  restart_at "$i" "10.77.0.1$i"
  check_catch_up "$i"
  alive_count=$(for old_pid in "${old_pids[@]}"; do kill -0 "$old_pid" 2>/dev/null && echo "$old_pid"; done | wc -l)
  check "the other two members need no restart" "$alive_count == 2"
done

log "  killing all hosts, and restarting them with swapped addresses"
for i in 1 2 3; do kill_host "$i"; done
for i in 1 2 3; do restart_at "$i" "10.77.0.1$((i % 3 + 1))"; done
check_write "$peers"
for i in 1 2 3; do check_catch_up "$i"; done
wait "$load_pid"
log_load_results
check_counter # no acknowledged write is lost, and none is applied twice
