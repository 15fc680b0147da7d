# Creates groups of three and of five members whose only seed is one DNS name.
#
#   one-name [OPTION...]        options of counter-server, such as --on-disk=sqlite
#
# The members start in random order. Each host, and the operator, learns their addresses in an order
# of its own, over about ten seconds. Passes if:
# - `init` is refused without `--members`, and with it creates one group of all members.
# - A second `init` fails on every member.
# - The name is enough for `jraft-admin` and for the clients, also while a member is down.
# - A member that has lost its disk is repaired, and no acknowledged write is lost.

name=counter.test:9080
options=("$@")

exec_in_namespace() { exec ip netns exec "$@"; } # runs a command with the namespace's network and hosts file
clear_dns() {
  local space
  for space in "$client_ns" "${ns[@]}"; do
    mkdir -p "/etc/netns/$space"
    echo "127.0.0.1 localhost" >"/etc/netns/$space/hosts"
    echo "multi on" >"/etc/netns/$space/host.conf"
  done
}
publish_slowly() { # NAMESPACE: adds the record of one member after the other
  local i
  for i in $(shuf -e $members); do
    echo "10.77.0.$i ${name%:*}" >>"/etc/netns/$1/hosts"
    sleep $((1 + RANDOM % 3))
  done
}
start_member() { # MEMBER
  ip netns exec "${ns[$1]}" "$programs/counter-server" "$work_dir/data$1/node" counter "${host[$1]}" --seeds "$name" --insecure "${options[@]}" \
    >>"$work_dir/$1.out" 2>>"$work_dir/$1.err" &
  pid[$1]=$!
}
init() { admin_all "$1" init "${@:2}" >>"$work_dir/admin.out" 2>&1; } # PEERS [OPTION...]
finds_leader() { admin leader >>"$work_dir/admin.out"; }
has_all_voters() { is_healthy "$name" && [ "$(admin peers | sort | paste -sd,)" = "$addresses" ]; }

for count in 3 5; do
  set_members "$count"
  begin_case "one name"
  ns=() host=() pid=()
  set_up_separate_hosts
  addresses=$peers peers=$name
  client_command=("$programs/counter-client" --outcomes "$work_dir/outcomes" counter)
  clear_dns
  for space in "$client_ns" "${ns[@]}"; do publish_slowly "$space" & done
  for i in $(shuf -e $members); do start_member "$i"; sleep 0.3; done

  init "$name"
  check "init without a number is refused" "$? == 1 && $(grep -c -- --members "$work_dir/admin.out") == 1"
  init "$name" --members "$count"
  check "init with the number succeeds" "$? == 0"
  check_within 10 "all are voters of one group" has_all_voters
  for i in $members; do
    init "${host[$i]}" --members 1
    check "a second init is refused on member $i" "$? == 1"
  done

  start_load 32
  sleep 2
  victim=$(leader)
  kill_member "$victim"
  check_within 10 "the name leads to the new leader" finds_leader
  rm -rf "$work_dir/data$victim"
  start_member "$victim"
  check_within 30 "the old leader is repaired" has_all_voters
  stop_load
  check "the clients have written through the name" "$(load_field acked) > 0"
  check_counter
done
