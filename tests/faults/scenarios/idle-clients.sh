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
# `add PEERS TIMEOUT_MS` increments the counter, and succeeds if the write is acknowledged.
check_within 10 "a write is acknowledged" add "$peers" 1000 || end_job_with_logs
for i in 1 2 3; do
  in_namespace "$client_ns" bash -c "for i in \$(seq $connections); do exec {socket}<>/dev/tcp/${host[$i]/:/\/} || exit; done
    touch '$work_dir/connected$i'; sleep 600" 2>"$work_dir/idle$i.err" &
done
all_connected() { [ "$(ls "$work_dir" | grep -c connected)" = 3 ]; }
retry_for 60 all_connected || log "  some connections failed: $(tail -qn 1 "$work_dir"/idle?.err | sort -u)"
check_within 5 "a new client is served" add "$peers" 1000
victim=$(leader)
kill_member "$victim"
check_within 5 "after the leader is killed, a new client is served" add "$peers" 500
start_server "$victim"
check_within 15 "the old leader catches up" has_caught_up_to "$victim" "$(acked_sums)"
check_counter # no acknowledged write is lost or applied twice
