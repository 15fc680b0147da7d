# Opens more idle connections to each member than its default `max_connections` (1,024) allows.
#
#   idle-clients [CONNECTIONS]      per member; default: 1100
#
# Passes if:
# - a new client is served within 5 s, both before and after the leader is killed;
# - the killed leader catches up within 15 s of its restart;
# - no acknowledged write is lost, and no write is applied twice.

connections=${1:-1100}
begin_case "$connections idle connections to each member"
set_up_shared_host
ulimit -n $((connections + 1000)) || abort "cannot raise the file descriptor limit"
start_counter # starts the three members of a replicated counter
# `retry_for SECONDS COMMAND` repeats the command until it succeeds or the time is up.
# `add PEERS TIMEOUT_MS` increments the counter, and succeeds if the write is acknowledged.
retry_for 10 add "$peers" 1000 || abort "no write was acknowledged before the fault"
for i in 1 2 3; do
  in_namespace "$client_ns" bash -c "for i in \$(seq $connections); do exec {socket}<>/dev/tcp/${host[$i]/:/\/} || exit; done
    touch '$work_dir/connected$i'; sleep 600" 2>"$work_dir/idle$i.err" &
done
all_connected() { [ "$(ls "$work_dir" | grep -c connected)" = 3 ]; }
retry_for 60 all_connected || log "  some connections failed: $(tail -qn 1 "$work_dir"/idle?.err | sort -u)"
start=$EPOCHREALTIME response_time=never failover_time=never catch_up_time=never
retry_for 5 add "$peers" 1000 && response_time=$(seconds_since "$start")
victim=$(leader) start=$EPOCHREALTIME
kill -KILL "${pid[$victim]}"; wait "${pid[$victim]}" 2>/dev/null
retry_for 5 add "$peers" 500 && failover_time=$(seconds_since "$start")
start=$EPOCHREALTIME
start_server "$victim"
retry_for 15 has_caught_up_to "$victim" "$(acked_sums)" && catch_up_time=$(seconds_since "$start")
log "  response time of a new client: $response_time s; failover time: $failover_time s; catch-up time: $catch_up_time s"
check "a new client is served within 5 s" "\"$response_time\" != \"never\""
check "a new client is served within 5 s after the leader was killed" "\"$failover_time\" != \"never\""
check "the old leader catches up within 15 s" "\"$catch_up_time\" != \"never\""
check_counter # no acknowledged write is lost or applied twice
