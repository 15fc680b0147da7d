# Tests each alert against synthetic series: promtool test rules alerts_test.yml
rule_files: [alerts.yml]
evaluation_interval: 30s
tests:

- name: healthy group
  interval: 30s
  input_series:
  - {series: 'jraft_has_leader{group="orders",node="a"}', values: '1x60'}
  - {series: 'jraft_has_leader{group="orders",node="b"}', values: '1x60'}
  - {series: 'jraft_has_leader{group="orders",node="c"}', values: '1x60'}
  - {series: 'jraft_ready{group="orders",node="a"}', values: '1x60'}
  - {series: 'jraft_ready{group="orders",node="b"}', values: '1x10 0x10 1x40'}
  - {series: 'jraft_is_leader{group="orders",node="a"}', values: '1x20 0x40'}
  - {series: 'jraft_is_leader{group="orders",node="b"}', values: '0x18 1x42'}
  - {series: 'jraft_voters{group="orders",node="a"}', values: '3x60'}
  - {series: 'jraft_voters{group="orders",node="b"}', values: '3x60'}
  - {series: 'jraft_voters{group="orders",node="c"}', values: '3x60'}
  - {series: 'jraft_failure_tolerance{group="orders",node="a"}', values: '1x60'}
  - {series: 'jraft_failed{group="orders",node="a"}', values: '0x60'}
  - {series: 'jraft_disk_full{group="orders",node="a"}', values: '0x60'}
  - {series: 'jraft_disk_stall_seconds{dir="data",node="a"}', values: '0.01x60'}
  - {series: 'up{job="jraft",instance="a:9090"}', values: '1x60'}
  - {series: 'jraft_wal_fsync_duration_seconds_bucket{dir="data",node="a",le="0.001"}', values: '0+990x60'}
  - {series: 'jraft_wal_fsync_duration_seconds_bucket{dir="data",node="a",le="+Inf"}', values: '0+1000x60'}
  - {series: 'jraft_leader_changes_total{group="orders",node="a"}', values: '1x20 2x39'}
  - {series: 'jraft_peer_lag_entries{group="orders",node="a",peer="b"}', values: '200x60'}
  - {series: 'jraft_log_first_index{group="orders",node="a"}', values: '1000x60'}
  - {series: 'jraft_log_last_index{group="orders",node="a"}', values: '1100x60'}
  - {series: 'jraft_peer_needs_snapshot{group="orders",node="a",peer="b"}', values: '0x20 1x10 0x28'}
  - {series: 'jraft_committed_index{group="orders",node="a"}', values: '1100x60'}
  - {series: 'jraft_applied_index{group="orders",node="a"}', values: '1000x60'}
  - {series: 'jraft_proposals_rejected_total{group="orders",node="a",reason="not_leader"}', values: '0+10x60'}
  - {series: 'jraft_proposals_rejected_total{group="orders",node="a",reason="busy"}', values: '0x60'}
  - {series: 'jraft_snapshots_total{group="orders",node="a",result="failed"}', values: '0x30 1x29'}
  promql_expr_test:
  - expr: count by (alertname) (ALERTS{alertstate="firing"})
    eval_time: 10m
    exp_samples: []
  - expr: count by (alertname) (ALERTS{alertstate="firing"})
    eval_time: 30m
    exp_samples: []

- name: single-voter group, a node waiting to be added, and a removed node
  interval: 30s
  input_series:
  - {series: 'jraft_has_leader{group="orders",node="a"}', values: '1x60'}
  - {series: 'jraft_has_leader{group="orders",node="b"}', values: '0x60'}
  - {series: 'jraft_voters{group="orders",node="a"}', values: '1x60'}
  - {series: 'jraft_voters{group="orders",node="b"}', values: '0x60'}
  - {series: 'jraft_ready{group="orders",node="a"}', values: '1x60'}
  - {series: 'jraft_has_leader{group="orders",node="c"}', values: '0x60'}
  - {series: 'jraft_ready{group="orders",node="c"}', values: '0x60'}
  - {series: 'jraft_voters{group="orders",node="c"}', values: '1x60'}
  - {series: 'jraft_is_removed{group="orders",node="c"}', values: '1x60'}
  - {series: 'jraft_failure_tolerance{group="orders",node="a"}', values: '0x60'}
  promql_expr_test:
  - expr: count by (alertname) (ALERTS{alertstate="firing"})
    eval_time: 30m
    exp_samples: []

- name: all state machines halt, then one recovers
  interval: 30s
  input_series:
  - {series: 'jraft_has_leader{group="orders",node="a"}', values: '1x60'}
  - {series: 'jraft_voters{group="orders",node="a"}', values: '3x60'}
  - {series: 'jraft_voters{group="orders",node="b"}', values: '3x60'}
  - {series: 'jraft_ready{group="orders",node="a"}', values: '1x10 0x10 1x40'}
  - {series: 'jraft_ready{group="orders",node="b"}', values: '1x10 0x50'}
  promql_expr_test:
  - expr: count by (alertname) (ALERTS{alertstate="firing"})
    eval_time: 8m
    exp_samples: [{labels: '{alertname="JraftNoReadyMember"}', value: 1}]
  - expr: count by (alertname) (ALERTS{alertstate="firing"})
    eval_time: 25m
    exp_samples: [{labels: '{alertname="JraftMemberNotReady"}', value: 1}]

- name: wrong clock
  interval: 30s
  input_series:
  - {series: 'jraft_wall_clock_offset_seconds{group="orders",node="a"}', values: '0x10 -60x30'}
  - {series: 'jraft_wall_clock_offset_seconds{group="orders",node="b"}', values: '9x40'}
  promql_expr_test:
  - expr: count by (alertname) (ALERTS{alertstate="firing"})
    eval_time: 14m
    exp_samples: []
  - expr: count by (alertname) (ALERTS{alertstate="firing"})
    eval_time: 17m
    exp_samples: [{labels: '{alertname="JraftClockOffset"}', value: 1}]

- name: state divergence
  interval: 30s
  input_series:
  - {series: 'jraft_state_diverged{group="orders",node="a"}', values: '0x10 1x10'}
  promql_expr_test:
  - expr: count by (alertname) (ALERTS{alertstate="firing"})
    eval_time: 4m
    exp_samples: []
  - expr: count by (alertname) (ALERTS{alertstate="firing"})
    eval_time: 6m
    exp_samples: [{labels: '{alertname="JraftStateDiverged"}', value: 1}]

- name: a diverged member is repaired
  interval: 30s
  input_series:
  - {series: 'jraft_not_deterministic{group="orders",node="a"}', values: '0x10 1x10'}
  promql_expr_test:
  - expr: count by (alertname) (ALERTS{alertstate="firing"})
    eval_time: 4m
    exp_samples: []
  - expr: count by (alertname) (ALERTS{alertstate="firing"})
    eval_time: 6m
    exp_samples: [{labels: '{alertname="JraftNotDeterministic"}', value: 1}]

- name: one member is repaired quickly after data loss, another is not
  interval: 30s
  input_series:
  - {series: 'jraft_lost_data{group="orders",node="a"}', values: '0x16 1x2 0x10'}
  - {series: 'jraft_lost_data{group="orders",node="b"}', values: '0x4 1x24'}
  promql_expr_test:
  - expr: count by (alertname) (ALERTS{alertstate="firing"})
    eval_time: 9m
    exp_samples: [{labels: '{alertname="JraftMemberLostData"}', value: 1}]

- name: split brain of builds that export no history
  interval: 30s
  input_series:
  - {series: 'jraft_is_leader{group="orders",node="a"}', values: '1x60'}
  - {series: 'jraft_is_leader{group="orders",node="b"}', values: '0x10 1x50'}
  promql_expr_test:
  - expr: count by (alertname) (ALERTS{alertstate="firing"})
    eval_time: 10m
    exp_samples: [{labels: '{alertname="JraftSplitBrain"}', value: 1}]

- name: quorum lost
  interval: 30s
  input_series:
  - {series: 'jraft_has_leader{group="orders",node="a"}', values: '1x10 stale'}
  - {series: 'jraft_has_leader{group="orders",node="b"}', values: '1x10 stale'}
  - {series: 'jraft_has_leader{group="orders",node="c"}', values: '1x10 0x49'}
  - {series: 'jraft_voters{group="orders",node="a"}', values: '3x10 stale'}
  - {series: 'jraft_voters{group="orders",node="b"}', values: '3x10 stale'}
  - {series: 'jraft_voters{group="orders",node="c"}', values: '3x60'}
  promql_expr_test:
  - expr: count by (alertname) (ALERTS{alertstate="firing"})
    eval_time: 5m
    exp_samples: []
  - expr: count by (alertname) (ALERTS{alertstate="firing"})
    eval_time: 7m
    exp_samples:
    - {labels: '{alertname="JraftNoLeader"}', value: 1}

- name: all members down
  interval: 30s
  input_series:
  - {series: 'jraft_voters{group="orders",node="a"}', values: '3x10 stale'}
  - {series: 'jraft_voters{group="orders",node="b"}', values: '3x10 stale'}
  - {series: 'jraft_voters{group="orders",node="c"}', values: '3x10 stale'}
  promql_expr_test:
  - expr: count by (alertname) (ALERTS{alertstate="firing"})
    eval_time: 5m
    exp_samples: []
  - expr: count by (alertname) (ALERTS{alertstate="firing"})
    eval_time: 7m
    exp_samples:
    - {labels: '{alertname="JraftGroupDown"}', value: 1}

- name: one of three voters down
  interval: 30s
  input_series:
  - {series: 'jraft_failure_tolerance{group="orders",node="a"}', values: '1x10 0x49'}
  - {series: 'jraft_voters{group="orders",node="a"}', values: '3x60'}
  - {series: 'up{job="jraft",instance="b:9090"}', values: '1x10 0x49'}
  promql_expr_test:
  - expr: count by (alertname) (ALERTS{alertstate="firing"})
    eval_time: 9m
    exp_samples: []
  - expr: count by (alertname) (ALERTS{alertstate="firing"})
    eval_time: 11m
    exp_samples:
    - {labels: '{alertname="JraftMemberDown"}', value: 1}
    - {labels: '{alertname="JraftNoFailureTolerance"}', value: 1}

- name: one member partitioned from the leader
  interval: 30s
  input_series:
  - {series: 'jraft_has_leader{group="orders",node="a"}', values: '1x60'}
  - {series: 'jraft_has_leader{group="orders",node="b"}', values: '1x60'}
  - {series: 'jraft_has_leader{group="orders",node="c"}', values: '1x10 0x49'}
  - {series: 'jraft_voters{group="orders",node="a"}', values: '3x60'}
  - {series: 'jraft_voters{group="orders",node="b"}', values: '3x60'}
  - {series: 'jraft_voters{group="orders",node="c"}', values: '3x60'}
  promql_expr_test:
  - expr: count by (alertname) (ALERTS{alertstate="firing"})
    eval_time: 5m
    exp_samples: []
  - expr: count by (alertname) (ALERTS{alertstate="firing"})
    eval_time: 7m
    exp_samples:
    - {labels: '{alertname="JraftMemberWithoutLeader"}', value: 1}

- name: failed node
  interval: 30s
  input_series:
  - {series: 'jraft_failed{group="orders",node="a"}', values: '0x10 1x49'}
  promql_expr_test:
  - expr: count by (alertname) (ALERTS{alertstate="firing"})
    eval_time: 5m
    exp_samples: []
  - expr: count by (alertname) (ALERTS{alertstate="firing"})
    eval_time: 6m
    exp_samples:
    - {labels: '{alertname="JraftNodeFailed"}', value: 1}

- name: stalled disk
  interval: 30s
  input_series:
  - {series: 'jraft_disk_stall_seconds{dir="data",node="a"}', values: '0x10 2+30x49'}
  promql_expr_test:
  - expr: count by (alertname) (ALERTS{alertstate="firing"})
    eval_time: 5m
    exp_samples: []
  - expr: count by (alertname) (ALERTS{alertstate="firing"})
    eval_time: 6m
    exp_samples:
    - {labels: '{alertname="JraftDiskStalled"}', value: 1}

- name: full disk
  interval: 30s
  input_series:
  - {series: 'jraft_disk_full{group="orders",node="a"}', values: '0x10 1x49'}
  - {series: 'jraft_database_low_on_space{group="orders",node="a"}', values: '0x10 1x49'}
  promql_expr_test:
  - expr: count by (alertname) (ALERTS{alertstate="firing"})
    eval_time: 5m
    exp_samples: []
  - expr: count by (alertname) (ALERTS{alertstate="firing"})
    eval_time: 6m
    exp_samples:
    - {labels: '{alertname="JraftDiskFull"}', value: 1}
    - {labels: '{alertname="JraftDatabaseLowOnSpace"}', value: 1}

- name: 2% of fsyncs exceed 128 ms
  interval: 30s
  input_series:
  - {series: 'jraft_wal_fsync_duration_seconds_bucket{dir="data",node="a",le="0.128"}', values: '0+98x60'}
  - {series: 'jraft_wal_fsync_duration_seconds_bucket{dir="data",node="a",le="0.256"}', values: '0+100x60'}
  - {series: 'jraft_wal_fsync_duration_seconds_bucket{dir="data",node="a",le="+Inf"}', values: '0+100x60'}
  promql_expr_test:
  - expr: count by (alertname) (ALERTS{alertstate="firing"})
    eval_time: 9m
    exp_samples: []
  - expr: count by (alertname) (ALERTS{alertstate="firing"})
    eval_time: 12m
    exp_samples:
    - {labels: '{alertname="JraftFsyncSlow"}', value: 1}

- name: one leader change per minute
  interval: 30s
  input_series:
  - {series: 'jraft_leader_changes_total{group="orders",node="a"}', values: '0+0.5x60'}
  promql_expr_test:
  - expr: count by (alertname) (ALERTS{alertstate="firing"})
    eval_time: 5m
    exp_samples: []
  - expr: count by (alertname) (ALERTS{alertstate="firing"})
    eval_time: 20m
    exp_samples:
    - {labels: '{alertname="JraftLeaderChanges"}', value: 1}

- name: event loop lag
  interval: 30s
  input_series:
  - {series: 'jraft_event_loop_lag_seconds_bucket{instance="a:9090",loop="0",le="0.128"}', values: '0+98x60'}
  - {series: 'jraft_event_loop_lag_seconds_bucket{instance="a:9090",loop="0",le="0.256"}', values: '0+100x60'}
  - {series: 'jraft_event_loop_lag_seconds_bucket{instance="a:9090",loop="0",le="+Inf"}', values: '0+100x60'}
  promql_expr_test:
  - expr: count by (alertname) (ALERTS{alertstate="firing"})
    eval_time: 9m
    exp_samples: []
  - expr: count by (alertname) (ALERTS{alertstate="firing"})
    eval_time: 12m
    exp_samples:
    - {labels: '{alertname="JraftEventLoopLag"}', value: 1}

- name: lagging follower
  interval: 30s
  input_series:
  - {series: 'jraft_peer_lag_entries{group="orders",node="a",peer="b"}', values: '0+5000x60'}
  - {series: 'jraft_log_first_index{group="orders",node="a"}', values: '0x60'}
  - {series: 'jraft_log_last_index{group="orders",node="a"}', values: '100000x60'}
  promql_expr_test:
  - expr: count by (alertname) (ALERTS{alertstate="firing"})
    eval_time: 8m
    exp_samples: []
  - expr: count by (alertname) (ALERTS{alertstate="firing"})
    eval_time: 12m
    exp_samples:
    - {labels: '{alertname="JraftFollowerLagging"}', value: 1}

- name: stalled snapshot install
  interval: 30s
  input_series:
  - {series: 'jraft_peer_needs_snapshot{group="orders",node="a",peer="b"}', values: '1x80'}
  promql_expr_test:
  - expr: count by (alertname) (ALERTS{alertstate="firing"})
    eval_time: 29m
    exp_samples: []
  - expr: count by (alertname) (ALERTS{alertstate="firing"})
    eval_time: 31m
    exp_samples:
    - {labels: '{alertname="JraftSnapshotStalled"}', value: 1}

- name: slow snapshot install fires only if the leader's log is short
  interval: 30s
  input_series:
  - {series: 'jraft_snapshot_last_seconds{group="orders",node="b",kind="install"}', values: '100x60'}
  - {series: 'jraft_snapshot_last_seconds{group="orders",node="b",kind="save"}', values: '100x60'}
  - {series: 'jraft_log_oldest_seconds{group="orders",node="a"}', values: '150x60'}
  - {series: 'jraft_log_oldest_seconds{group="orders",node="b"}', values: '5000x60'}
  - {series: 'jraft_is_leader{group="orders",node="a"}', values: '1x60'}
  - {series: 'jraft_is_leader{group="orders",node="b"}', values: '0x60'}
  - {series: 'jraft_snapshot_last_seconds{group="long",node="b",kind="install"}', values: '100x60'}
  - {series: 'jraft_log_oldest_seconds{group="long",node="a"}', values: '250x60'}
  - {series: 'jraft_is_leader{group="long",node="a"}', values: '1x60'}
  - {series: 'jraft_snapshot_last_seconds{group="quick",node="b",kind="install"}', values: '2x60'}
  - {series: 'jraft_log_oldest_seconds{group="quick",node="a"}', values: '1x60'}
  - {series: 'jraft_is_leader{group="quick",node="a"}', values: '1x60'}
  promql_expr_test:
  - expr: count by (alertname) (ALERTS{alertstate="firing"})
    eval_time: 14m
    exp_samples: []
  - expr: count by (alertname, group, node, kind) (ALERTS{alertstate="firing"})
    eval_time: 16m
    exp_samples:
    - {labels: '{alertname="JraftSnapshotTooSlow",group="orders",node="b",kind="install"}', value: 1}

- name: slow state machine
  interval: 30s
  input_series:
  - {series: 'jraft_committed_index{group="orders",node="a"}', values: '0+9000x60'}
  - {series: 'jraft_applied_index{group="orders",node="a"}', values: '0+1000x60'}
  promql_expr_test:
  - expr: count by (alertname) (ALERTS{alertstate="firing"})
    eval_time: 5m
    exp_samples: []
  - expr: count by (alertname) (ALERTS{alertstate="firing"})
    eval_time: 8m
    exp_samples:
    - {labels: '{alertname="JraftApplyLagging"}', value: 1}

- name: sustained overload
  interval: 30s
  input_series:
  - {series: 'jraft_proposals_rejected_total{group="orders",node="a",reason="busy"}', values: '0+10x60'}
  promql_expr_test:
  - expr: count by (alertname) (ALERTS{alertstate="firing"})
    eval_time: 9m
    exp_samples: []
  - expr: count by (alertname) (ALERTS{alertstate="firing"})
    eval_time: 12m
    exp_samples:
    - {labels: '{alertname="JraftProposalsRejected"}', value: 1}

- name: the leader drops commands whose callers have timed out
  interval: 30s
  input_series:
  - {series: 'jraft_proposals_rejected_total{group="orders",node="a",reason="expired"}', values: '0+10x60'}
  promql_expr_test:
  - expr: count by (alertname) (ALERTS{alertstate="firing"})
    eval_time: 12m
    exp_samples:
    - {labels: '{alertname="JraftProposalsRejected"}', value: 1}

- name: certificates expire in two and ten days
  interval: 30s
  input_series:
  - {series: 'jraft_tls_expires_timestamp_seconds{port="a:1",kind="own"}', values: '172800x180'}
  - {series: 'jraft_tls_expires_timestamp_seconds{port="a:1",kind="ca"}', values: '864000x180'}
  promql_expr_test:
  - expr: count by (alertname) (ALERTS{alertstate="firing"})
    eval_time: 59m
    exp_samples:
    - {labels: '{alertname="JraftCertificateExpiresSoon"}', value: 1}
  - expr: count by (alertname) (ALERTS{alertstate="firing"})
    eval_time: 61m
    exp_samples:
    - {labels: '{alertname="JraftCertificateExpiresSoon"}', value: 1}
    - {labels: '{alertname="JraftCertificateExpires"}', value: 2}

- name: failing snapshots
  interval: 30s
  input_series:
  - {series: 'jraft_snapshots_total{group="orders",node="a",result="failed"}', values: '0+0.2x60'}
  promql_expr_test:
  - expr: count by (alertname) (ALERTS{alertstate="firing"})
    eval_time: 5m
    exp_samples: []
  - expr: count by (alertname) (ALERTS{alertstate="firing"})
    eval_time: 20m
    exp_samples:
    - {labels: '{alertname="JraftSnapshotsFail"}', value: 1}

- name: many healthy groups, with a restart that moves a third of the leaders twice
  interval: 30s
  input_series:
  - {series: 'jraft_build_info{job="jraft"}', values: '1x60'}
  - {series: 'jraft_groups{job="jraft",node="a",state="all"}', values: '1000x60'}
  - {series: 'jraft_groups{job="jraft",node="a",state="no_leader"}', values: '0x10 333 0x48'}
  - {series: 'jraft_groups{job="jraft",node="a",state="no_failure_tolerance"}', values: '0x10 500x4 0x44'}
  - {series: 'jraft_groups{job="jraft",node="a",state="failed"}', values: '0x60'}
  - {series: 'jraft_leader_changes_total{job="jraft",node="a"}', values: '1000x10 1333x4 1666x44'}
  promql_expr_test:
  - expr: count by (alertname) (max_over_time(ALERTS{alertstate="firing"}[30m]))
    eval_time: 30m
    exp_samples: []

- name: many groups with problems; the repair of node b makes progress
  interval: 30s
  input_series:
  - {series: 'jraft_build_info{job="jraft"}', values: '1x60'}
  - {series: 'jraft_groups{job="jraft",node="a",state="all"}', values: '100x60'}
  - {series: 'jraft_groups{job="jraft",node="a",state="no_leader"}', values: '3x60'}
  - {series: 'jraft_groups{job="jraft",node="a",state="not_ready"}', values: '3x60'}
  - {series: 'jraft_groups{job="jraft",node="a",state="halted"}', values: '1x60'}
  - {series: 'jraft_groups{job="jraft",node="a",state="lost_data"}', values: '5x60'}
  - {series: 'jraft_groups{job="jraft",node="b",state="lost_data"}', values: '100-1x60'}
  - {series: 'jraft_groups{job="jraft",node="a",state="no_failure_tolerance"}', values: '30x60'}
  - {series: 'jraft_groups{job="jraft",node="c",state="no_failure_tolerance"}', values: '30x60'}
  - {series: 'jraft_leader_changes_total{job="jraft",node="a"}', values: '0+50x60'}
  promql_expr_test:
  - expr: count by (alertname) (ALERTS{alertstate="firing"})
    eval_time: 25m
    exp_samples:
    - {labels: '{alertname="JraftGroupsWithoutLeader"}', value: 1}
    - {labels: '{alertname="JraftGroupsNoFailureTolerance"}', value: 1}
    - {labels: '{alertname="JraftGroupsFailed"}', value: 1}
    - {labels: '{alertname="JraftGroupsLostData"}', value: 1}
    - {labels: '{alertname="JraftGroupsNotReady"}', value: 1}
    - {labels: '{alertname="JraftGroupsLeaderChanges"}', value: 1}

- name: all processes with many groups are down
  interval: 30s
  input_series:
  - {series: 'jraft_build_info{job="jraft"}', values: '1x10 stale'}
  - {series: 'jraft_groups{job="jraft",node="a",state="all"}', values: '100x10 stale'}
  promql_expr_test:
  - expr: count by (alertname) (ALERTS{alertstate="firing"})
    eval_time: 8m
    exp_samples:
    - {labels: '{alertname="JraftAllProcessesDown"}', value: 1}

- name: a sharded cluster has one alert for its verdict, even if a machine is cut off
  interval: 30s
  input_series:
  - {series: 'jraft_cluster_verdict{job="healthy",instance="a"}', values: '0x60'}
  - {series: 'jraft_cluster_verdict{job="cut",instance="a"}', values: '1x60'}
  - {series: 'jraft_cluster_verdict{job="cut",instance="b"}', values: '2x60'}
  - {series: 'jraft_groups{job="cut",instance="b",state="no_leader"}', values: '8x60'}
  - {series: 'jraft_cluster_verdict{job="outage",instance="a"}', values: '2x60'}
  - {series: 'jraft_cluster_verdict{job="outage",instance="b"}', values: '2x60'}
  - {series: 'jraft_cluster_verdict{job="diverged",instance="a"}', values: '3x60'}
  - {series: 'jraft_app_failed{job="group",instance="a"}', values: '1x60'}
  - {series: 'jraft_database_problem{job="group",instance="a"}', values: '1x60'}
  promql_expr_test:
  - expr: count by (alertname, job) (ALERTS{alertstate="firing"})
    eval_time: 20m
    exp_samples:
    - {labels: '{alertname="JraftClusterAtRisk",job="cut"}', value: 1}
    - {labels: '{alertname="JraftClusterUnavailable",job="outage"}', value: 1}
    - {labels: '{alertname="JraftClusterInconsistent",job="diverged"}', value: 1}
    - {labels: '{alertname="JraftAppFailed",job="group"}', value: 1}
    - {labels: '{alertname="JraftDatabaseProblem",job="group"}', value: 1}

- name: a cluster has no room to repair a lost machine
  interval: 30s
  input_series:
  - {series: 'jraft_cluster_spare_room{job="jraft",instance="a",cluster_id="full"}', values: '0x80'}
  - {series: 'jraft_cluster_spare_room{job="jraft",instance="b",cluster_id="roomy"}', values: '1x80'}
  promql_expr_test:
  - expr: count by (alertname, cluster_id) (ALERTS{alertstate="firing"})
    eval_time: 35m
    exp_samples:
    - {labels: '{alertname="JraftClusterNoSpareRoom",cluster_id="full"}', value: 1}

- name: staging has the name of production, and its own addresses
  interval: 30s
  input_series:
  - {series: 'jraft_is_leader{group="orders",node="a",history="1"}', values: '1x60'}
  - {series: 'jraft_is_leader{group="orders",node="x",history="2"}', values: '1x60'}
  - {series: 'jraft_group_address{group="orders",node="a",history="1",address="a"}', values: '1x60'}
  - {series: 'jraft_group_address{group="orders",node="a",history="1",address="b"}', values: '1x60'}
  - {series: 'jraft_group_address{group="orders",node="x",history="2",address="x"}', values: '1x60'}
  - {series: 'jraft_group_address{group="orders",node="x",history="2",address="y"}', values: '1x60'}
  promql_expr_test:
  - expr: count by (alertname) (max_over_time(ALERTS{alertstate="firing"}[10m]))
    eval_time: 10m
    exp_samples: []

- name: split brain after an incorrect reset-peers, which starts another history
  interval: 30s
  input_series:
  - {series: 'jraft_is_leader{group="orders",node="b",history="1"}', values: '1x60'}
  - {series: 'jraft_is_leader{group="orders",node="a",history="2"}', values: '_x10 1x50'}
  - {series: 'jraft_group_address{group="orders",node="b",history="1",address="a"}', values: '1x60'}
  - {series: 'jraft_group_address{group="orders",node="b",history="1",address="b"}', values: '1x60'}
  - {series: 'jraft_group_address{group="orders",node="b",history="1",address="c"}', values: '1x60'}
  - {series: 'jraft_group_address{group="orders",node="a",history="2",address="a"}', values: '_x10 1x50'}
  promql_expr_test:
  - expr: count by (alertname) (max_over_time(ALERTS{alertstate="firing"}[10m]))
    eval_time: 10m
    exp_samples:
    - {labels: '{alertname="JraftSplitBrain"}', value: 1}

- name: two leaders in one history
  interval: 30s
  input_series:
  - {series: 'jraft_group_address{group="orders",node="a",history="1",address="a"}', values: '1x60'}
  - {series: 'jraft_group_address{group="orders",node="a",history="1",address="b"}', values: '1x60'}
  - {series: 'jraft_group_address{group="orders",node="b",history="1",address="a"}', values: '1x60'}
  - {series: 'jraft_group_address{group="orders",node="b",history="1",address="b"}', values: '1x60'}
  promql_expr_test:
  - expr: count by (alertname) (max_over_time(ALERTS{alertstate="firing"}[10m]))
    eval_time: 10m
    exp_samples:
    - {labels: '{alertname="JraftSplitBrain"}', value: 1}

- name: a healthy group neither hides the faults of others with its name, nor shares them
  interval: 30s
  input_series:
  - {series: 'jraft_has_leader{group="orders",node="a",history="1"}', values: '1x60'}
  - {series: 'jraft_voters{group="orders",node="a",history="1"}', values: '3x60'}
  - {series: 'jraft_ready{group="orders",node="a",history="1"}', values: '1x60'}
  - {series: 'jraft_failure_tolerance{group="orders",node="a",history="1"}', values: '1x60'}
  - {series: 'jraft_has_leader{group="orders",node="b",history="2"}', values: '0x60'}
  - {series: 'jraft_voters{group="orders",node="b",history="2"}', values: '3x60'}
  - {series: 'jraft_ready{group="orders",node="b",history="2"}', values: '0x60'}
  - {series: 'jraft_voters{group="orders",node="c",history="3"}', values: '3x10 stale'}
  - {series: 'jraft_has_leader{group="orders",node="d",history="4"}', values: '1x60'}
  - {series: 'jraft_voters{group="orders",node="d",history="4"}', values: '3x60'}
  - {series: 'jraft_ready{group="orders",node="d",history="4"}', values: '0x60'}
  - {series: 'jraft_voters{group="orders",node="e",history="5"}', values: '1x60'}
  - {series: 'jraft_failure_tolerance{group="orders",node="e",history="5"}', values: '0x60'}
  promql_expr_test:
  - expr: count by (alertname, history) (max_over_time(ALERTS{alertstate="firing"}[30m]))
    eval_time: 30m
    exp_samples:
    - {labels: '{alertname="JraftNoLeader",history="2"}', value: 1}
    - {labels: '{alertname="JraftGroupDown",history="3"}', value: 1}
    - {labels: '{alertname="JraftNoReadyMember",history="4"}', value: 1}

- name: a recovery changes the history, and another group loses all volumes
  interval: 30s
  input_series:
  - {series: 'jraft_voters{group="orders",node="a",history="1"}', values: '3x10 stale'}
  - {series: 'jraft_voters{group="orders",node="a",history="2"}', values: '_x11 1x49'}
  - {series: 'jraft_voters{group="orders",node="x",history="3"}', values: '3x10 stale'}
  - {series: 'jraft_voters{group="orders",node="x"}', values: '_x11 0x49'}
  promql_expr_test:
  - expr: count by (alertname, history) (max_over_time(ALERTS{alertstate="firing"}[20m]))
    eval_time: 20m
    exp_samples:
    - {labels: '{alertname="JraftGroupDown",history="3"}', value: 1}

- name: clusters in one job are healthy, down, unavailable, at risk, and restored with another ID
  interval: 30s
  input_series:
  - {series: 'jraft_cluster_verdict{job="jraft",instance="a",cluster_id="kv-1"}', values: '0x60'}
  - {series: 'jraft_groups{job="jraft",instance="a",cluster_id="kv-1",node="a",state="all"}', values: '2x60'}
  - {series: 'jraft_build_info{job="jraft",instance="a"}', values: '1x60'}
  - {series: 'jraft_cluster_verdict{job="jraft",instance="b",cluster_id="kv-2"}', values: '0x10 stale'}
  - {series: 'jraft_groups{job="jraft",instance="b",cluster_id="kv-2",node="b",state="all"}', values: '2x10 stale'}
  - {series: 'jraft_cluster_verdict{job="jraft",instance="c",cluster_id="kv-3"}', values: '2x60'}
  - {series: 'jraft_cluster_verdict{job="jraft",instance="d",cluster_id="kv-4"}', values: '1x60'}
  - {series: 'jraft_groups{job="jraft",instance="d",cluster_id="kv-4",node="d",state="no_failure_tolerance"}', values: '1x60'}
  - {series: 'jraft_groups{job="jraft",instance="e",cluster_id="kv-5",node="e",state="all"}', values: '2x10 stale'}
  - {series: 'jraft_groups{job="jraft",instance="e2",cluster_id="kv-6",node="e",state="all"}', values: '_x11 2x49'}
  promql_expr_test:
  - expr: count by (alertname, cluster_id) (max_over_time(ALERTS{alertstate="firing"}[30m]))
    eval_time: 30m
    exp_samples:
    - {labels: '{alertname="JraftAllProcessesDown",cluster_id="kv-2"}', value: 1}
    - {labels: '{alertname="JraftClusterUnavailable",cluster_id="kv-3"}', value: 1}
    - {labels: '{alertname="JraftClusterAtRisk",cluster_id="kv-4"}', value: 1}
    - {labels: '{alertname="JraftGroupsNoFailureTolerance",cluster_id="kv-4"}', value: 1}

- name: a cluster silences the alerts of its own machines only
  interval: 30s
  input_series:
  - {series: 'jraft_cluster_verdict{job="jraft",instance="a",cluster_id="kv-1"}', values: '0x60'}
  - {series: 'jraft_app_failed{job="jraft",instance="a"}', values: '1x60'}
  - {series: 'jraft_app_failed{job="jraft",instance="b",group="orders"}', values: '1x60'}
  - {series: 'jraft_groups{job="jraft",instance="b",state="no_leader"}', values: '1x60'}
  - {series: 'jraft_groups{job="jraft",instance="a",cluster_id="kv-1",node="a",state="all"}', values: '2x60'}
  - {series: 'jraft_leader_changes_total{job="jraft",instance="a",node="a"}', values: '0+1x60'}
  promql_expr_test:
  - expr: count by (alertname, group) (max_over_time(ALERTS{alertstate="firing"}[25m]))
    eval_time: 25m
    exp_samples:
    - {labels: '{alertname="JraftAppFailed",group="orders"}', value: 1}
    - {labels: '{alertname="JraftGroupsWithoutLeader"}', value: 1}
    - {labels: '{alertname="JraftGroupsLeaderChanges"}', value: 1}

- name: certificates last an hour; one is renewed every 40 minutes, and the other is not
  interval: 30s
  input_series:
  - {series: 'jraft_tls_expires_timestamp_seconds{port="a:1",kind="own"}', values: '3600x79 6000x79 8400x79'}
  - {series: 'jraft_tls_lifetime_seconds{port="a:1",kind="own"}', values: '3600x240'}
  - {series: 'jraft_tls_expires_timestamp_seconds{port="b:1",kind="own"}', values: '3600x240'}
  - {series: 'jraft_tls_lifetime_seconds{port="b:1",kind="own"}', values: '3600x240'}
  promql_expr_test:
  - expr: count by (alertname, port) (max_over_time(ALERTS{alertstate="firing"}[70m]))
    eval_time: 70m
    exp_samples:
    - {labels: '{alertname="JraftCertificateExpiresSoon",port="b:1"}', value: 1}

- name: archives that are current, stale, abandoned after a failover, restored, or absent
  interval: 30s
  input_series:
  - {series: 'jraft_voters{group="g",history="current",node="a"}', values: '3x60'}
  - {series: 'jraft_archive_age_seconds{group="g",history="current",node="a"}', values: '290x10 stale'}
  - {series: 'jraft_archive_age_seconds{group="g",history="current",node="b"}', values: '_x12 5x48'}
  - {series: 'jraft_voters{group="g",history="stale",node="c"}', values: '3x60'}
  - {series: 'jraft_archive_age_seconds{group="g",history="stale",node="c"}', values: '0+30x60'}
  - {series: 'jraft_voters{group="g",history="abandoned",node="d"}', values: '3x60'}
  - {series: 'jraft_archive_age_seconds{group="g",history="abandoned",node="d"}', values: '5x10 stale'}
  - {series: 'jraft_voters{group="g",history="restored",node="e"}', values: '3x10 stale'}
  - {series: 'jraft_archive_age_seconds{group="g",history="restored",node="e"}', values: '5x10 stale'}
  - {series: 'jraft_voters{group="g",history="absent",node="f"}', values: '3x60'}
  - {series: 'jraft_groups{cluster_id="kv-1",node="g",state="all"}', values: '2x60'}
  - {series: 'jraft_archive_age_seconds{cluster_id="kv-1",node="g"}', values: '5x60'}
  - {series: 'jraft_groups{cluster_id="kv-2",node="h",state="all"}', values: '2x60'}
  - {series: 'jraft_archive_age_seconds{cluster_id="kv-2",node="h"}', values: '5x10 stale'}
  promql_expr_test:
  - expr: count by (history, cluster_id) (max_over_time(ALERTS{alertstate="firing",alertname="JraftArchiveStale"}[30m]))
    eval_time: 30m
    exp_samples:
    - {labels: '{history="stale"}', value: 1}
    - {labels: '{history="abandoned"}', value: 1}
    - {labels: '{cluster_id="kv-2"}', value: 1}
