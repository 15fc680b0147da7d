# shellcheck shell=bash
# The situations from which the tasks of the book start. follow.py calls these functions in the
# project of the tutorial, which defines `start` and `stop`.

# lose NUMBER...: kills these processes if they run, and deletes their data.
lose() {
  local n
  for n in "$@"; do
    stop "$n" KILL
    rm -rf "data/$n"
  done
}

reset_project() {
  lose 1 2 3 4 5 6
  rm -rf data backups inspect
  export JRAFT_PEERS=127.0.0.1:8081,127.0.0.1:8082,127.0.0.1:8083
}

add_note() {
  jraft-admin status --wait 60
  curl --fail-with-body -sS localhost:9001/ann -d '{"Add": "buy tea"}'
  # A read waits until its member has the note.
  curl --fail-with-body -sS localhost:900{1,2,3}/ann
}

# new_group [PROGRAM]
new_group() {
  reset_project
  for n in 1 2 3; do start "${1:-member-v2}" $n; done
  jraft-admin init
  add_note
}

new_cluster() {
  reset_project
  for n in 1 2 3; do start machine $n; done
  jraft-admin cluster init --shards 8
  add_note
}

# Kills the group, changes the note in the log of each member, and starts it again.
corrupt_all_logs() {
  # A corrupt last record would count as an interrupted write.
  curl --fail-with-body -sS localhost:9001/bob -d '{"Add": "call Ann"}'
  curl --fail-with-body -sS localhost:900{1,2,3}/bob
  # Without this, the remaining members would elect a leader.
  cat {1,2,3}.pid | xargs kill -STOP
  for n in 1 2 3; do stop $n KILL; done
  LC_ALL=C sed -i 's/buy tea/buy ale/' data/*/log/*.wal
  for n in 1 2 3; do start member-v2 $n; done
}

# check_note NUMBER: waits until all is healthy, and reads the note from that process.
check_note() {
  jraft-admin status --wait 600
  [ "$(curl -sS "localhost:900$1/ann")" = "buy tea" ]
}

is_unhealthy() {
  ! jraft-admin status
}

# Shuts the leader down, and later kills its successor. Each time, member 1 or 2 must take over.
check_member_3_does_not_lead() {
  local leader signal
  until jraft-admin -g notes leader | grep -x '127.0.0.1:808[12]'; do sleep 0.5; done
  for signal in TERM KILL; do
    jraft-admin status --wait 60
    leader=$(jraft-admin -g notes leader)
    stop "${leader: -1}" $signal
    jraft-admin -g notes leader | grep -x '127.0.0.1:808[12]'
    start member-v2 "${leader: -1}"
  done
}

# wait_for_status PATTERN
wait_for_status() {
  until jraft-admin status 2>&1 | grep -E "$1"; do sleep 0.5; done
}

# Waits until each of four machines has six replicas.
wait_for_moves() {
  until jraft-admin status | grep -cE 's +6 ' | grep -x 4; do sleep 0.5; done
}
