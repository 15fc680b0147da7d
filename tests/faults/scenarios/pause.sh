# Pauses the leader with SIGSTOP, and resumes it after 5 s.
#
# 32 clients write continuously. Passes if another member acknowledges a write within 5 s, the old
# leader catches up within 15 s, no acknowledged write is lost, no write is applied twice, and
# `jraft-admin why` reports `paused`.

# `run_failover` calls these two functions with the leader's member number.
inject_fault() { kill -STOP "${pid[$1]}"; }
remove_fault() { kill -CONT "${pid[$1]}"; }
begin_case "paused leader"
set_up_shared_host
run_failover paused # the cause that `jraft-admin why` must report
