# Opens 1,100 idle connections to each member.
#
#   silent-clients [CONNECTIONS]      per member; default: 1100
#
# Passes if a new client is served within 5 s, both before and after the leader is killed, the
# restarted leader catches up within 15 s, no acknowledged write is lost, and no write is applied
# twice.

silent=${1:-1100}
begin_case "$silent silent connections to each member"
one_host
ulimit -n $((silent + 1000)) || abort "no process may have so many connections"
start_counter
within 10 add "$peers" 1000 || abort "nothing is acknowledged before the fault"
for i in 1 2 3; do
  inside "$clients_in" bash -c "for i in \$(seq $silent); do exec {socket}<>/dev/tcp/${host[$i]/:/\/} || exit; done
    touch '$work/connected$i'; sleep 600" 2>"$work/silent$i.err" &
done
all_connected() { [ "$(ls "$work" | grep -c connected)" = 3 ]; }
within 60 all_connected || say "  not all of them were let in: $(tail -qn 1 "$work"/silent?.err | sort -u)"
start=$EPOCHREALTIME served=never served_again=never follows=never
within 5 add "$peers" 1000 && served=$(since "$start")
victim=$(leader) start=$EPOCHREALTIME
kill -KILL "${pid[$victim]}"; wait "${pid[$victim]}" 2>/dev/null
within 5 add "$peers" 500 && served_again=$(since "$start")
start=$EPOCHREALTIME
start_server "$victim"
within 15 has_value "$victim" "$acked" && follows=$(since "$start")
say "  a new client is served after: $served s; without the leader after: $served_again s; the victim has caught up after: $follows s"
demand "a new client is served within 5 s" "\"$served\" != \"never\""
demand "a new client is served within 5 s after the leader was killed" "\"$served_again\" != \"never\""
demand "the victim catches up within 15 s" "\"$follows\" != \"never\""
promises_are_kept
