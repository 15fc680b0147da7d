# Kills the leader with SIGKILL, and restarts it after 5 s.
#
# 32 clients write continuously. Passes if another member acknowledges a write within 5 s, the old
# leader catches up within 15 s, no acknowledged write is lost, no write is applied twice, and
# `jraft-admin why` reports `killed` as the cause of the leader change.

# `run_failover` calls these two functions with the leader's member number.
inject_fault() { kill_member "$1"; }
remove_fault() { start_server "$1"; }
begin_case "killed leader"
set_up_shared_host
run_failover killed # the expected cause
