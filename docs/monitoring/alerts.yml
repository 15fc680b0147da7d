# Alerts for groups of jraft. `page` wakes somebody up, `ticket` can wait until the morning.
#
# Numbers with "timeout" behind them are written for the default, election_timeout_ms = 1000. Change them with it.
groups:
- name: jraft
  rules:

  # Commands are not taken, or soon will not be.

  - alert: JraftNoLeader
    expr: max by (group) (jraft_has_leader) == 0 and max by (group) (jraft_voters) > 0
    for: 30s                                                    # timeout: an election takes one or two
    labels: {severity: page}
    annotations:
      summary: "Group {{ $labels.group }} has no leader: it takes no commands."
      description: "`jraft-admin {{ $labels.group }} PEERS status` says for each member why. See docs/operations.md, 'A majority is lost'."

  - alert: JraftGroupIsGone
    expr: max by (group) (last_over_time(jraft_has_leader[1h])) unless max by (group) (jraft_has_leader)
    for: 1m
    labels: {severity: page}
    annotations:
      summary: "No member of group {{ $labels.group }} can be scraped any more."
      description: "Start the members, or look at the network between them and Prometheus. This alert ends after an hour."

  - alert: JraftNobodyServes
    expr: max by (group) (jraft_ready) == 0 and max by (group) (jraft_has_leader) == 1
    for: 1m
    labels: {severity: page}
    annotations:
      summary: "Group {{ $labels.group }} has a leader, and no member answers clients."
      description: "Most likely a command halts all state machines: see docs/operations.md, 'A command halts state machines'. `/readyz` of each member says why."

  - alert: JraftTwoGroups
    expr: sum by (group) (jraft_is_leader) > 1
    for: 2m                                                     # an old leader may believe for a moment that it still leads
    labels: {severity: page}
    annotations:
      summary: "There are {{ $value }} groups with the name {{ $labels.group }}, and each takes writes that the others lack."
      description: "Stop the clients of one of them. See docs/operations.md, 'Two groups of one name'."

  - alert: JraftStatesDiffer
    expr: jraft_states_differ == 1
    labels: {severity: page}
    annotations:
      summary: "The members of group {{ $labels.group }} have different states: clients get different answers."
      description: "`jraft-admin {{ $labels.group }} PEERS status` names the member. See docs/operations.md, 'Members with different states'."

  - alert: JraftNoSpareVoter
    expr: min by (group) (jraft_spare_voters) == 0 and max by (group) (jraft_voters) > 2
    for: 5m                                                     # longer than a rolling restart needs for a member
    labels: {severity: page}
    annotations:
      summary: "Group {{ $labels.group }} works, but the next loss of a voter stops it."
      description: "`jraft-admin {{ $labels.group }} PEERS status` names the voter that does not answer. See docs/operations.md, 'A machine is lost'."

  - alert: JraftMemberWithoutLeader
    expr: (jraft_has_leader == 0 and jraft_voters > 0) and on (group) max by (group) (jraft_has_leader) == 1
    for: 1m
    labels: {severity: page}
    annotations:
      summary: "{{ $labels.node }} of group {{ $labels.group }} does not hear the leader that others have."
      description: "It is cut off: look at the network between it and the other members."

  - alert: JraftNodeFailed
    expr: jraft_failed == 1
    labels: {severity: page}
    annotations:
      summary: "{{ $labels.node }} of group {{ $labels.group }} has failed, and takes no part until it is started again."
      description: "The last lines of its log at the level ERROR say why. Read them before you start it."

  - alert: JraftDiskHangs
    expr: jraft_disk_waits_seconds > 1                          # timeout
    labels: {severity: page}
    annotations:
      summary: "The disk of {{ $labels.node }} has not finished a write for {{ $value | humanizeDuration }}."
      description: "A leader with such a disk hands over. Look at the disk and its controller."

  - alert: JraftDiskFull
    expr: jraft_disk_full == 1
    labels: {severity: page}
    annotations:
      summary: "The disk of {{ $labels.node }} is full: it takes no entries."
      description: "It goes on by itself as soon as there is room."

  - alert: JraftCertificateEndsSoon
    expr: jraft_tls_expires_timestamp_seconds - time() < 3 * 86400
    labels: {severity: page}
    annotations:
      summary: "A certificate of {{ $labels.instance }} ends in {{ $value | humanizeDuration }}. Then members no longer hear each other."
      description: "Put a new one in its place. No restart is needed."

  # Something is about to go wrong.

  - alert: JraftCertificateEnds
    expr: jraft_tls_expires_timestamp_seconds - time() < 21 * 86400
    for: 1h
    labels: {severity: ticket}
    annotations:
      summary: "A certificate of {{ $labels.instance }} ends in {{ $value | humanizeDuration }}."
      description: "Put a new one in its place. No restart is needed. The label `what` says which one it is."

  - alert: JraftMemberDown
    expr: up{job="jraft"} == 0
    for: 5m
    labels: {severity: ticket}
    annotations:
      summary: "{{ $labels.instance }} cannot be scraped."
      description: "Its process has ended, hangs, or cannot be reached."

  - alert: JraftSyncSlow
    expr: histogram_quantile(0.99, sum by (group, node, le) (rate(jraft_sync_seconds_bucket[5m]))) > 0.1     # a tenth of the timeout
    for: 10m
    labels: {severity: ticket}
    annotations:
      summary: "One sync in a hundred takes {{ $value | humanizeDuration }} on {{ $labels.node }}."
      description: "Commands wait for it. Something else may use the disk, or it is too slow for this load."

  - alert: JraftLeaderChanges
    expr: max by (group) (increase(jraft_leader_changes_total[15m])) >= 4
    for: 5m
    labels: {severity: ticket}
    annotations:
      summary: "Group {{ $labels.group }} has changed its leader {{ $value | humanize }} times in 15 minutes."
      description: "`jraft-admin {{ $labels.group }} PEERS why` tells the causes. The usual ones: a slow disk, a lack of CPU, a bad link."

  - alert: JraftLoopLate
    expr: histogram_quantile(0.99, sum by (instance, loop, le) (rate(jraft_loop_late_seconds_bucket[5m]))) > 0.1     # a tenth of the timeout
    for: 10m
    labels: {severity: ticket}
    annotations:
      summary: "Timers of {{ $labels.instance }} run {{ $value | humanizeDuration }} late."
      description: "The process gets too little CPU, or something blocks its loop. If heartbeats leave too late, the leader is deposed."

  - alert: JraftFollowerLosesTouch
    expr: |
      jraft_peer_lag_entries > 10000
      and on (group, node, peer) (jraft_peer_lag_entries > on (group, node) group_left () 0.5 * (jraft_log_last_index - jraft_log_first_index))
    for: 5m
    labels: {severity: ticket}
    annotations:
      summary: "{{ $labels.peer }} of group {{ $labels.group }} lacks {{ $value | humanize }} entries, more than half of the log."
      description: "It cannot keep up. Soon the entries that it needs are gone, and it must fetch a snapshot."

  - alert: JraftSnapshotTooSlow
    expr: |
      jraft_snapshot_last_seconds{kind="install"} > 60
      and on (group, node) (
        jraft_snapshot_last_seconds{kind="install"}
        > on (group) group_left () 0.5 * max by (group) (jraft_log_oldest_seconds and on (group, node) jraft_is_leader == 1)
      )
    for: 15m                                                    # a leader that has just started does not know how old its log is
    labels: {severity: ticket}
    annotations:
      summary: "{{ $labels.node }} needed {{ $value | humanizeDuration }} for a snapshot. The log of the leader reaches back less than twice as far."
      description: "Soon a new member of group {{ $labels.group }} may not catch up: when it has the snapshot, the entries behind it are gone, and it begins anew. Raise log_retention_bytes, log_retention_secs and log_retention_for_peer_bytes, or look at its link and its disk."

  - alert: JraftSnapshotHangs
    expr: jraft_peer_needs_snapshot == 1
    for: 30m
    labels: {severity: ticket}
    annotations:
      summary: "{{ $labels.peer }} of group {{ $labels.group }} has been fetching a snapshot for half an hour."
      description: "It does not count meanwhile. Look at its log, its disk and its link."

  - alert: JraftApplyBehind
    expr: jraft_committed_index - jraft_applied_index > 10000
    for: 5m
    labels: {severity: ticket}
    annotations:
      summary: "The state machine of {{ $labels.node }} is {{ $value | humanize }} entries behind."
      description: "It is the bottleneck, or it has halted: see docs/operations.md, 'A command halts state machines'."

  - alert: JraftMemberNotReady
    expr: (jraft_ready == 0 and jraft_voters > 0) and on (group) max by (group) (jraft_ready) == 1
    for: 10m                                                    # a large state takes minutes to load
    labels: {severity: ticket}
    annotations:
      summary: "{{ $labels.node }} of group {{ $labels.group }} does not answer clients, though others do."
      description: "Its `/readyz` says why."

  - alert: JraftRefuses
    expr: sum by (group, node) (rate(jraft_refused_total{why=~"busy|log_full"}[5m])) > 0
    for: 10m
    labels: {severity: ticket}
    annotations:
      summary: "{{ $labels.node }} refuses {{ $value | humanize }} commands a second, since too many wait."
      description: "The overload lasts. The dashboard shows which stage takes the time."

  - alert: JraftSnapshotsFail
    expr: increase(jraft_snapshots_total{result="failed"}[1h]) > 2
    labels: {severity: ticket}
    annotations:
      summary: "Snapshots of {{ $labels.node }} fail."
      description: "Without them its log grows until the disk is full. Its log says why."
