# Pauses the leader with SIGSTOP, and resumes it after 5 s.
#
# 32 clients write continuously. Passes if another member acknowledges a write within 5 s, the old
# leader catches up within 15 s, no acknowledged write is lost, no write is applied twice, and
# `jraft-admin why` reports `paused`.

harm() { kill -STOP "${pid[$1]}"; }
heal() { kill -CONT "${pid[$1]}"; }
begin_case "SIGSTOP for the leader"
one_host
fail_over paused
