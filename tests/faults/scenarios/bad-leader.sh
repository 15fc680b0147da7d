# Makes the leader unable to serve well, although it still sends heartbeats.
#
#   bad-leader [--members N] [FAULT...]      default: three members, and each fault in turn
#
#   large-packets     The leader's packets of more than 1,400 bytes are lost.
#   slow-disk         Its fsyncs take 200 ms.
#   frozen-database   Writes to its database directory block.
#   cut-link          Its link to one follower is cut.
#   blocked-port      No other member can connect to it.
#   slow-links        Its links have 300 ms of delay.
#
# Each fault runs with the counter in SQLite and, unless it concerns the disk, in memory. 256
# clients write throughout. Passes if:
# - no call fails, and writes never pause for 10 s, or for 4 s with a frozen database;
# - after 10 s, the throughput is at least 80% of that before the fault, and each healthy member
#   serves;
# - the leadership moves once, within 10 s, and `jraft-admin why` names the cause;
# - no acknowledged write is lost, and no write is applied twice.

require nft nftables
require python3 python3
[ "$groups" = 1 ] || abort "this scenario supports only one group"

drop_forwarded() { # MATCH...: drops the matching packets between members, but not those of clients
  local rules; rules=$(printf 'ether type ip %s drop; ' "$@")
  in_namespace "$client_ns" nft -f - <<<"table bridge faults {
    chain forward { type filter hook forward priority 0; $rules }
  }"
}

inject() { # FAULT LEADER: also sets `cause`
  local follower=$(($2 % ${members##* } + 1))
  case $1 in
    large-packets) cause=no_progress; drop_forwarded "iifname to$2 ip length > 1400" ;;
    slow-disk) cause=slow; slow_fsyncs "$2" 200 ;;
    frozen-database) cause=no_progress; fsfreeze -f "$work_dir/data$2/node/database" ;;
    cut-link) cause=poorly_connected; drop_forwarded "iifname to$2 oifname to$follower" "iifname to$follower oifname to$2" ;;
    blocked-port) cause=poorly_connected; drop_forwarded "oifname to$2 tcp dport 9080" ;;
    slow-links) cause=slow; delay_link "$2" 300 ;;
    *) abort "unknown fault: $1" ;;
  esac
}

writes_in() { # SECONDS PEERS: prints by how much the counter grows in that time
  local before
  before=$(read_counter "$2")
  sleep "$1"
  echo $(($(read_counter "$2") - before))
}

check_serves_write() { # MEMBER
  local start=$EPOCHREALTIME
  client "$peers" --to "${host[$1]}" --timeout-ms $((grace_seconds * 1000)) add 1 >/dev/null
  check "member $1 acknowledges a write" "$? == 0" || return
  check_duration "$start" 2 "member $1 responds"
}

bad_leader() { # FAULT [OPTION...]
  local i victim others first_term start usual recovered cause load_pid tracer_pids=() max_pause_ms=10000
  begin_case "$1 ${2:-in memory}"
  set_up_separate_hosts
  if [ "$1" = frozen-database ]; then
    max_pause_ms=4000
    for i in $members; do mount_disk "$i" 2G node/database; done
  fi
  start_counter "${@:2}"
  victim=$(leader) others=$(peers_except "$victim") first_term=$(highest_term)
  start_load 256 10000
  sleep 4
  usual=$(writes_in 4 "$others")

  log "  member $victim is the leader"
  inject "$1" "$victim"
  start=$EPOCHREALTIME
  check_within 10 "the leadership moves" has_leader_other_than "$victim"
  sleep_until "$start" 10
  recovered=$(writes_in 4 "$others")
  check_bound "the throughput is at least 80% of the usual: $recovered writes instead of $usual" "$recovered >= 0.8 * $usual"
  for i in $members; do
    [ "$i" != "$victim" ] || [ "$1" = cut-link ] || continue
    check_serves_write "$i"
  done

  stop_load
  check_bound "no call fails within its timeout of 10 s" "$(load_field unknown) + $(load_field failed) == 0"
  check_bound "every pause is shorter than $max_pause_ms ms" "$(load_field longest_gap_ms) < $max_pause_ms"
  check_bound "the leadership moves only once" "$(highest_term) == $first_term + 1"
  [ "${#tracer_pids[@]}" = 0 ] || kill "${tracer_pids[@]}" 2>/dev/null
  [ "$1" != frozen-database ] || fsfreeze -u "$work_dir/data$victim/node/database"
  check_cause counter "$cause"
  check_counter
}

[ "${1:-}" != --members ] || { set_members "$2"; shift 2; }
[ $# -gt 0 ] || set -- large-packets slow-disk frozen-database cut-link blocked-port slow-links
for fault in "$@"; do
  [ "$fault" = slow-disk ] || [ "$fault" = frozen-database ] || bad_leader "$fault"
  bad_leader "$fault" --on-disk=sqlite
done
