# Prometheus alerts for jraft. Severity `page` needs immediate action; `ticket` can wait.
#
# Values marked "timeout" assume the default election_timeout_ms = 1000. Scale them with it.
#
# A name such as `orders` may be that of several groups. A rule that combines processes therefore
# identifies a group by (job, group, history), and a cluster by (job, cluster_id).
groups:
- name: jraft
  rules:

  # The group is unavailable, or at immediate risk.

  - alert: JraftNoLeader
    expr: max by (job, group, history) (jraft_has_leader) == 0 and max by (job, group, history) (jraft_voters) > 0
    for: 30s  # an election takes one or two timeouts
    labels: {severity: page}
    annotations:
      summary: "Group {{ $labels.group }} has no leader and cannot accept proposals."
      description: "`jraft-admin PEERS -g {{ $labels.group }} status` shows the reason for each member. See the entry for JraftNoLeader in docs/tasks/troubleshooting.md."

  - alert: JraftGroupDown
    # This looks for the former members and not for their history, which a recovery changes.
    expr: |
      max by (job, group, history) (last_over_time(jraft_voters[1h]) > 0)
      unless max by (job, group, history) (last_over_time(jraft_voters[1h]) and on (job, group, node) jraft_voters > 0)
    for: 1m
    labels: {severity: page}
    annotations:
      summary: "No member of group {{ $labels.group }} can be scraped, or has its data."
      description: "Start the members, or check the network between them and Prometheus. This alert resolves by itself after one hour."

  - alert: JraftNoReadyMember
    expr: max by (job, group, history) (jraft_ready) == 0 and max by (job, group, history) (jraft_has_leader) == 1
    for: 1m
    labels: {severity: page}
    annotations:
      summary: "Group {{ $labels.group }} has a leader, but no member is ready to serve clients."
      description: "A command has probably halted all state machines. `/readyz` on each member shows the failing check. See the entry for JraftNoReadyMember in docs/tasks/troubleshooting.md."

  - alert: JraftSplitBrain
    # The two sides may have different histories, so this looks for an address that two leaders
    # list. Older builds export neither.
    expr: |
      max by (job, group) (
        count by (job, group, address) (max by (job, group, address, node) (jraft_group_address)) > 1
        or sum by (job, group) (jraft_is_leader unless on (job, group, node) jraft_group_address) > 1
      )
    for: 2m  # a deposed leader may take a moment to step down
    labels: {severity: page}
    annotations:
      summary: "{{ $value }} groups named {{ $labels.group }} each have a leader and accept writes independently."
      description: "Stop the clients of one side. See the entry for JraftSplitBrain in docs/tasks/troubleshooting.md."

  - alert: JraftStateDiverged
    expr: jraft_state_diverged == 1
    labels: {severity: page}
    annotations:
      summary: "The state machines of group {{ $labels.group }} have diverged: clients get inconsistent results."
      description: "`jraft-admin PEERS -g {{ $labels.group }} status` identifies the member. See the entry for JraftStateDiverged in docs/tasks/troubleshooting.md."

  - alert: JraftNotDeterministic
    expr: jraft_not_deterministic == 1
    labels: {severity: ticket}
    annotations:
      summary: "A member of group {{ $labels.group }} has computed another state or reply than the others."
      description: "A repair does not remove the cause. See the entry for JraftNotDeterministic in docs/tasks/troubleshooting.md."

  - alert: JraftMemberLostData
    expr: jraft_lost_data == 1
    for: 5m  # a repair usually takes seconds
    labels: {severity: page}
    annotations:
      summary: "{{ $labels.node }} of group {{ $labels.group }} has lost data and is not repaired yet. It does not vote."
      description: "Start all other members. See the entry for JraftMemberLostData in docs/tasks/troubleshooting.md."

  - alert: JraftNoFailureTolerance
    expr: min by (job, group, history) (jraft_failure_tolerance) == 0 and max by (job, group, history) (jraft_voters) > 2
    for: 5m  # longer than one step of a rolling restart
    labels: {severity: page}
    annotations:
      summary: "Group {{ $labels.group }} will lose its quorum if one more voter fails."
      description: "`jraft-admin PEERS -g {{ $labels.group }} status` identifies the unhealthy voter. See the entry for JraftNoFailureTolerance in docs/tasks/troubleshooting.md."

  - alert: JraftMemberWithoutLeader
    expr: (jraft_has_leader == 0 and jraft_voters > 0 unless jraft_is_removed == 1) and on (job, group, history) max by (job, group, history) (jraft_has_leader) == 1
    for: 1m
    labels: {severity: page}
    annotations:
      summary: "{{ $labels.node }} of group {{ $labels.group }} has no contact with the leader, although other members do."
      description: "Check the network between this node and the other members."

  - alert: JraftNodeFailed
    expr: jraft_failed == 1
    labels: {severity: page}
    annotations:
      summary: "{{ $labels.node }} of group {{ $labels.group }} has failed and must be restarted."
      description: "Read the last errors in its log before you restart it."

  - alert: JraftDiskStalled
    expr: jraft_disk_stall_seconds > 1  # timeout
    labels: {severity: page}
    annotations:
      summary: "A disk write on {{ $labels.node }} has been pending for {{ $value | humanizeDuration }}."
      description: "A leader with a stalled disk transfers leadership. Check the disk and its controller."

  - alert: JraftDiskFull
    expr: jraft_disk_full == 1
    labels: {severity: page}
    annotations:
      summary: "The disk of {{ $labels.node }} is full: the node cannot append entries."
      description: "Free some space. The node resumes automatically."

  - alert: JraftDatabaseLowOnSpace
    expr: jraft_database_low_on_space == 1
    labels: {severity: page}
    annotations:
      summary: "The database disk of {{ $labels.node }} is almost full. Without a quorum that has space, writes are rejected."
      description: "Delete data, or enlarge the disk. Writes resume automatically."

  - alert: JraftCertificateExpiresSoon
    expr: |
      jraft_tls_expires_timestamp_seconds - time() < 3 * 86400
      unless jraft_tls_expires_timestamp_seconds - time() > jraft_tls_lifetime_seconds / 8
    labels: {severity: page}
    annotations:
      summary: "A certificate of {{ $labels.instance }} expires in {{ $value | humanizeDuration }}. Members will then be unable to connect."
      description: "Replace the certificate file. No restart is needed."

  # The same, for processes that export only totals (`MetricsLevel::Totals`). In a sharded cluster,
  # those that would repeat its verdict stay silent.
  #
  # None of these replaces JraftSplitBrain: two leaders of one group give the same totals as the
  # leaders of two groups. Run `jraft-admin PEERS status` periodically, or scrape
  # `/metrics?group=NAME` for the groups that need the alert.

  - alert: JraftGroupsWithoutLeader
    expr: jraft_groups{state="no_leader"} > 0 unless on (job, instance) jraft_cluster_verdict
    for: 1m
    labels: {severity: page}
    annotations:
      summary: "{{ $labels.node }} knows no leader in {{ $value }} groups."
      description: "`jraft-admin PEERS status` shows whether the groups or only this process are affected."

  - alert: JraftGroupsNoFailureTolerance
    expr: sum by (job, cluster_id) (jraft_groups{state="no_failure_tolerance"}) > 0
    for: 5m  # longer than one step of a rolling restart
    labels: {severity: page}
    annotations:
      summary: "{{ $value }} groups will lose their quorum if one more voter fails."
      description: "`jraft-admin PEERS status` identifies the unhealthy process."

  - alert: JraftGroupsFailed
    expr: jraft_groups{state=~"failed|halted|diverged"} > 0 unless on (job, instance) jraft_cluster_verdict
    labels: {severity: page}
    annotations:
      summary: "{{ $value }} groups on {{ $labels.node }} have {{ $labels.state }}."
      description: "`jraft-admin PEERS groups --unhealthy` lists them."

  - alert: JraftGroupsLostData
    expr: jraft_groups{state="lost_data"} > 0 unless delta(jraft_groups{state="lost_data"}[5m]) < 0
    for: 5m
    labels: {severity: page}
    annotations:
      summary: "{{ $labels.node }} has lost the data of {{ $value }} groups, and their repair makes no progress."
      description: "Start all other members. See the entry for JraftMemberLostData in docs/tasks/troubleshooting.md."

  - alert: JraftAllProcessesDown
    # A process may return with another `instance`, as a pod does, or without any group.
    expr: |
      max by (job, cluster_id) (last_over_time(jraft_groups{state="all"}[1h]))
      unless max by (job, cluster_id) (last_over_time(jraft_groups{state="all"}[1h]) and on (job, node) jraft_groups)
      unless max by (job, cluster_id) (last_over_time(jraft_groups{state="all"}[1h]) and on (job, instance) jraft_build_info)
      unless on (job, cluster_id) jraft_cluster_verdict{cluster_id!=""}
    for: 1m
    labels: {severity: page}
    annotations:
      summary: "No process of {{ or $labels.cluster_id $labels.job }} can be scraped."
      description: "Start the processes, or check the network between them and Prometheus. This alert resolves by itself after one hour."

  # Early warnings.

  - alert: JraftGroupsNotReady
    expr: jraft_groups{state="not_ready"} > 0 unless on (job, instance) jraft_cluster_verdict
    for: 10m
    labels: {severity: ticket}
    annotations:
      summary: "{{ $labels.node }} is not ready in {{ $value }} groups."
      description: "Its `/readyz` shows the failing checks."

  - alert: JraftGroupsLeaderChanges
    expr: increase(jraft_leader_changes_total{group=""}[15m]) / ignoring (state, cluster_id) jraft_groups{state="all"} >= 4
    for: 5m
    labels: {severity: ticket}
    annotations:
      summary: "The groups of {{ $labels.node }} have changed their leader {{ $value | humanize }} times in 15 minutes, on average."
      description: "`jraft-admin PEERS why --since 15m` shows the causes."

  - alert: JraftAppFailed
    expr: max by (job, group, history) (jraft_app_failed unless on (job, instance) jraft_cluster_verdict) == 1
    for: 5m
    labels: {severity: ticket}
    annotations:
      summary: "A migration or a callback of the application has failed, or a call or a save is stuck."
      description: "`jraft-admin PEERS status` shows the error."

  - alert: JraftArchiveStale
    # Only a leader that an archiver has reached exports the age, so its absence counts too.
    expr: |
      count by (job, group, history) (last_over_time(jraft_archive_age_seconds{group!=""}[1d]) and on (job, group, history) jraft_voters)
      unless max by (job, group, history) (jraft_archive_age_seconds) < 600
      or count by (job, cluster_id) (last_over_time(jraft_archive_age_seconds{group=""}[1d]) and on (job, cluster_id) jraft_groups)
      unless max by (job, cluster_id) (jraft_archive_age_seconds{group=""}) < 600
    for: 5m
    labels: {severity: ticket}
    annotations:
      summary: "An archive lacks the writes of more than ten minutes."
      description: "Check that `jraft-admin archive run` is running, and read its log. If the leaders have changed since it stopped, this alert resolves by itself after a day."

  - alert: JraftDatabaseProblem
    expr: max by (job, group, history) (jraft_database_problem unless on (job, instance) jraft_cluster_verdict) == 1
    for: 5m
    labels: {severity: ticket}
    annotations:
      summary: "A database has a stale index, or a read keeps it from reusing space."
      description: "`jraft-admin PEERS status` shows the problem, and what to do about it."

  - alert: JraftCertificateExpires
    # Tools such as cert-manager renew a certificate once a third of its lifetime remains.
    expr: |
      jraft_tls_expires_timestamp_seconds - time() < 21 * 86400
      unless jraft_tls_expires_timestamp_seconds - time() > jraft_tls_lifetime_seconds / 4
    for: 1h
    labels: {severity: ticket}
    annotations:
      summary: "A certificate of {{ $labels.instance }} expires in {{ $value | humanizeDuration }}."
      description: "Replace the certificate file. No restart is needed. The `kind` label identifies the certificate."

  - alert: JraftMemberDown
    expr: up{job="jraft"} == 0
    for: 5m
    labels: {severity: ticket}
    annotations:
      summary: "{{ $labels.instance }} cannot be scraped."
      description: "The process has exited, is hung, or is unreachable."

  - alert: JraftFsyncSlow
    expr: histogram_quantile(0.99, sum by (job, instance, node, dir, le) (rate(jraft_wal_fsync_duration_seconds_bucket[5m]))) > 0.1  # a tenth of the timeout
    for: 10m
    labels: {severity: ticket}
    annotations:
      summary: "The p99 fsync latency on {{ $labels.node }} is {{ $value | humanizeDuration }}."
      description: "This delays proposals. Another process may be using the disk, or the disk is too slow for the load."

  - alert: JraftLeaderChanges
    expr: max by (job, group, history) (increase(jraft_leader_changes_total{group!=""}[15m])) >= 4
    for: 5m
    labels: {severity: ticket}
    annotations:
      summary: "Group {{ $labels.group }} has changed its leader {{ $value | humanize }} times in 15 minutes."
      description: "`jraft-admin PEERS -g {{ $labels.group }} why` shows the causes. Common ones are a slow disk, CPU starvation and an unreliable network."

  - alert: JraftEventLoopLag
    expr: histogram_quantile(0.99, sum by (job, instance, loop, le) (rate(jraft_event_loop_lag_seconds_bucket[5m]))) > 0.1  # a tenth of the timeout
    for: 10m
    labels: {severity: ticket}
    annotations:
      summary: "The p99 event loop lag of {{ $labels.instance }} is {{ $value | humanizeDuration }}."
      description: "The process is starved of CPU, or the event loop is saturated or blocked by a task. Late heartbeats trigger elections."

  - alert: JraftFollowerLagging
    expr: |
      jraft_peer_lag_entries > 10000
      and on (job, instance, group, node, peer) (jraft_peer_lag_entries > on (job, instance, group, node) group_left () 0.5 * (jraft_log_last_index - jraft_log_first_index))
    for: 5m
    labels: {severity: ticket}
    annotations:
      summary: "{{ $labels.peer }} of group {{ $labels.group }} lags by {{ $value | humanize }} entries, more than half of the log."
      description: "Once the entries that it needs are compacted, it must install a snapshot."

  - alert: JraftSnapshotTooSlow
    expr: |
      jraft_snapshot_last_seconds{kind="install"} > 60
      and on (job, instance, group, node) (
        jraft_snapshot_last_seconds{kind="install"}
        > on (job, group, history) group_left () 0.5 * max by (job, group, history) (jraft_log_oldest_seconds and on (job, instance, group, node) jraft_is_leader == 1)
      )
    for: 15m  # a restarted leader underestimates the age of its log
    labels: {severity: ticket}
    annotations:
      summary: "A snapshot install on {{ $labels.node }} took {{ $value | humanizeDuration }}, more than half of the time that the leader's log covers."
      description: "A new member of group {{ $labels.group }} may never catch up if the entries after the snapshot are compacted during the install. Raise log_retention_bytes and log_retention_for_peer_bytes, or check its network and disk."

  - alert: JraftSnapshotStalled
    expr: jraft_peer_needs_snapshot == 1
    for: 30m
    labels: {severity: ticket}
    annotations:
      summary: "{{ $labels.peer }} of group {{ or $labels.group `*` }} has needed a snapshot for 30 minutes."
      description: "It cannot acknowledge entries until the install completes. Check its log, disk and network."

  - alert: JraftApplyLagging
    expr: jraft_committed_index - jraft_applied_index > 10000
    for: 5m
    labels: {severity: ticket}
    annotations:
      summary: "The state machine of {{ $labels.node }} lags the commit index by {{ $value | humanize }} entries."
      description: "It is too slow for the load, or a command has halted it. See docs/tasks/halts.md#halted-state-machines."

  - alert: JraftMemberNotReady
    expr: (jraft_ready == 0 and jraft_voters > 0 unless jraft_is_removed == 1) and on (job, group, history) max by (job, group, history) (jraft_ready) == 1
    for: 10m  # a large state takes minutes to load
    labels: {severity: ticket}
    annotations:
      summary: "{{ $labels.node }} of group {{ $labels.group }} is not ready, although other members are."
      description: "Its `/readyz` shows the failing check."

  - alert: JraftClockOffset
    expr: abs(jraft_wall_clock_offset_seconds) > 10
    for: 10m
    labels: {severity: ticket}
    annotations:
      summary: "The wall clock of {{ $labels.node }} differs from the time of group {{ or $labels.group `*` }} by {{ $value | humanizeDuration }}."
      description: "Locks still last as long as requested. See docs/tasks/halts.md#wrong-clocks before you restart several members at once."

  - alert: JraftProposalsRejected
    expr: sum by (job, instance, group, node) (rate(jraft_proposals_rejected_total{reason=~"busy|expired|log_full"}[5m])) > 0
    for: 10m
    labels: {severity: ticket}
    annotations:
      summary: "{{ $labels.node }} rejects {{ $value | humanize }} proposals per second because of backpressure."
      description: "The node is under sustained overload. The dashboard shows which stage is slow."

  - alert: JraftSnapshotsFail
    expr: increase(jraft_snapshots_total{result="failed"}[1h]) > 2
    labels: {severity: ticket}
    annotations:
      summary: "Snapshots on {{ $labels.node }} are failing."
      description: "Without snapshots, the Raft log is not compacted and will fill the disk. The error is logged."

# These follow the verdict of `jraft-admin status`, which every machine exports. A machine that is cut
# off considers the cluster unavailable, so that alert needs all machines to agree. Machines that
# have not joined a cluster have no `cluster_id`, and count as one more cluster.
- name: jraft-cluster
  rules:
  - alert: JraftClusterInconsistent
    expr: max by (job, cluster_id) (jraft_cluster_verdict) == 3
    labels: {severity: page}
    annotations:
      summary: "Replicas of the cluster {{ $labels.cluster_id }} disagree: clients may get wrong results."
      description: "`jraft-admin PEERS status` names the shards."

  - alert: JraftClusterUnavailable
    expr: min by (job, cluster_id) (jraft_cluster_verdict) == 2
    for: 30s  # an election takes one or two timeouts
    labels: {severity: page}
    annotations:
      summary: "Some shards of the cluster {{ $labels.cluster_id }} are unavailable."
      description: "`jraft-admin PEERS status` names the shards and the cause."

  - alert: JraftClusterAtRisk
    expr: min by (job, cluster_id) (jraft_cluster_verdict) >= 1 unless on (job, cluster_id) ALERTS{alertname=~"JraftClusterUnavailable|JraftClusterInconsistent", alertstate="firing"}
    for: 10m  # longer than one step of a rolling restart
    labels: {severity: ticket}
    annotations:
      summary: "All shards of the cluster {{ $labels.cluster_id }} serve, but it needs repair."
      description: "`jraft-admin PEERS status` and the metric `jraft_cluster_problem` name the cause."

  - alert: JraftClusterNoSpareRoom
    expr: max by (job, cluster_id) (jraft_cluster_spare_room) == 0
    for: 30m  # longer than a backup or a move, which take space for a while
    labels: {severity: ticket}
    annotations:
      summary: "The cluster {{ $labels.cluster_id }} lacks the disk space to rebuild the replicas of a lost machine."
      description: "`jraft-admin PEERS status` says how much is missing. Add a machine, or enlarge the disks."
