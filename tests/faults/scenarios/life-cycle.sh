# Takes five members with one command line through a lost disk and new addresses.
#
#   life-cycle [OPTION...]      options of counter-server, such as --on-disk=sqlite
#
# The members start in random order, with the first three addresses as their seeds. One `init`
# creates the group. Clients then write continuously, while the first member loses its disk, a copy
# of another starts beside it, and each in turn moves to a new address. Passes if:
# - There is no group before `init`, and a second `init` is refused.
# - The copy exits with an error, and after each later step all five voters are healthy within 30 s.
# - No acknowledged write is lost, and no write is applied twice.

seeds=127.0.0.1:9081,127.0.0.1:9082,127.0.0.1:9083
options=("$@")
start_member() { # MEMBER PORT
  ns[$1]=$client_ns host[$1]=127.0.0.1:$2
  ip netns exec "$client_ns" "$programs/counter-server" "$work_dir/data$1/node" counter "${host[$1]}" --seeds "$seeds" --insecure "${options[@]}" \
    >>"$work_dir/$1.out" 2>>"$work_dir/$1.err" &
  pid[$1]=$!
}
addresses() { local i; for i in 1 2 3 4 5; do echo "${host[$i]}"; done | sort; }
has_five_healthy_voters() {
  peers=$(addresses | paste -sd,)
  is_healthy "$peers" && [ "$(in_namespace "$client_ns" "$programs/jraft-admin" "$peers" -g counter peers | sort)" = "$(addresses)" ]
}
init() { in_namespace "$client_ns" "$programs/jraft-admin" "$seeds" init >>"$work_dir/admin.out" 2>&1; }

begin_case "five members"
set_up_shared_host
client_command=("$programs/counter-client" --groups "$groups" --outcomes "$work_dir/outcomes" counter)
[ "$groups" = 1 ] || options+=(--groups "$groups")
for i in $(seq 5 | shuf); do start_member "$i" "908$i"; sleep 0.5; done
sleep 3
check "there is no leader before init" "$(has_leader; echo $?) != 0"
init
check "init succeeds" "$? == 0"
check_within 90 "the other two have become voters, after a minute as learners" has_five_healthy_voters
init
check "a second init is refused" "$? == 1"

start_load 32
sleep 2
kill_member 1
rm -rf "$work_dir/data1"
start_member 1 9081
check_within 30 "the first member is repaired" has_five_healthy_voters

kill -STOP "${pid[2]}"
cp -r "$work_dir/data2" "$work_dir/data6"
kill -CONT "${pid[2]}"
check_within 30 "the group is healthy after the copy" has_five_healthy_voters
start_member 6 9086
check_within 10 "a copy of a running member exits" grep -qs "copy of the data directory" "$work_dir/6.err"
kill_member 6 2>/dev/null

for i in 1 2 3 4 5; do
  kill_member "$i"
  start_member "$i" "909$i"
  check_within 30 "member $i has moved" has_five_healthy_voters
done
stop_load
check_counter
