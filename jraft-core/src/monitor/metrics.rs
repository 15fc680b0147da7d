//! The table of per-node metrics: name, help text, and how to read the value.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Add;
use std::time::Duration;

use jraft_consensus::{
    NodeMetrics, NodeReport, NodeStatus, PeerReport, ReplicationState, Role, TransferKind,
    TransferReport,
};
use jraft_spi::PeerId;
use jraft_spi::ProblemKind;
use jraft_spi::metrics::HistogramSnapshot;

/// The data from which the metrics of a node are read.
pub(super) struct Source {
    pub(super) report: NodeReport,
    pub(super) metrics: NodeMetrics,
    pub(super) archive_age: Option<Duration>,
}

/// A per-node metric.
pub(super) struct Metric {
    /// The name without the `jraft_` prefix.
    pub(super) name: &'static str,
    pub(super) help: &'static str,
    pub(super) read: Reader,
    pub(super) scope: Scope,
}

/// What a metric describes, which determines its series if groups have none of their own.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Scope {
    /// One group. There is no series for all groups.
    Group,
    /// One group. The series for all groups is the sum.
    Sum,
    /// One group. The series for all groups is the value that is furthest from zero.
    Max,
    /// A log, which groups can share.
    Log,
}

/// The type of a metric, with the function that reads its values.
pub(super) enum Reader {
    Gauge(fn(&Source) -> f64),
    /// One gauge for each value of a label. The string is the label's name.
    Gauges(&'static str, fn(&Source) -> Vec<(&str, f64)>),
    Counter(fn(&Source) -> f64),
    /// One counter for each value of a label. The string is the label's name.
    Counters(&'static str, fn(&Source) -> Vec<(&str, u64)>),
    Histogram(fn(&Source) -> &HistogramSnapshot),
    /// One histogram for each value of a label. The string is the label's name.
    Histograms(&'static str, fn(&Source) -> &BTreeMap<String, HistogramSnapshot>),
    /// A gauge of 1 for each value of a label. The string is the label's name.
    Set(&'static str, fn(&Source) -> BTreeSet<String>),
    /// One gauge for each peer. Only leaders report these.
    Peers(fn(&PeerReport) -> f64),
}

use Reader::{Counter, Counters, Gauge, Gauges, Histogram, Histograms, Peers, Set};

const fn metric(name: &'static str, help: &'static str, read: Reader) -> Metric {
    let scope = match read {
        Counter(_) | Counters(..) | Histogram(_) | Histograms(..) => Scope::Sum,
        Gauge(_) | Gauges(..) | Set(..) | Peers(_) => Scope::Group,
    };
    Metric { name, help, read, scope }
}

impl Metric {
    const fn scope(self, scope: Scope) -> Self {
        Self { scope, ..self }
    }
}

/// An overload is no failure of the application. `jraft_proposals_rejected_total` shows it.
fn has_app_failed(report: &NodeReport) -> bool {
    let kinds = [ProblemKind::MigrationFailed, ProblemKind::AppFailure, ProblemKind::SaveStalled];
    kinds.into_iter().any(|kind| report.has_fault(kind))
}

const fn flag(value: bool) -> f64 {
    if value { 1.0 } else { 0.0 }
}

fn seconds(millis: u64) -> f64 {
    millis as f64 / 1000.0
}

/// All per-node metrics, in output order.
pub(super) const METRICS: &[Metric] = &[
    metric(
        "is_leader",
        "1 if this node is the leader",
        Gauge(|node| flag(node.report.status.is_leader())),
    ),
    metric(
        "has_leader",
        "1 if this node knows the current leader",
        Gauge(|node| flag(node.report.status.leader.is_some())),
    ),
    metric(
        "group_address",
        "1 for the `address` of each member and seed of the group (leader only)",
        Set("address", |node| group_addresses(&node.report)),
    ),
    metric(
        "is_learner",
        "1 if this node is a learner",
        Gauge(|node| flag(node.report.status.conf.is_learner(&node.report.status.id))),
    ),
    metric(
        "is_removed",
        "1 if this node was removed from its group",
        Gauge(|node| flag(node.report.removed)),
    ),
    metric(
        "failed",
        "1 if this node has failed and must be restarted",
        Gauge(|node| flag(node.report.status.role == Role::Error)),
    ),
    metric(
        "ready",
        "1 if this node passes all /readyz checks",
        Gauge(|node| flag(node.report.is_ready())),
    ),
    metric(
        "state_diverged",
        "1 if the leader has detected a member with a different state or applied log",
        Gauge(|node| flag(node.report.has_fault(ProblemKind::Diverged))),
    ),
    metric(
        "not_deterministic",
        "1 if this node has diverged since its start, or as the leader sees replies differ",
        Gauge(|node| {
            use ProblemKind::{AwaitsRepair, Repaired, RepliesDiffer};
            flag(
                [AwaitsRepair, Repaired, RepliesDiffer]
                    .iter()
                    .any(|&kind| node.report.has_fault(kind)),
            )
        }),
    ),
    metric(
        "app_failed",
        "1 if a migration, `on_time`, `wake_at` or an encoding has failed, or a call or a save is \
         stuck",
        Gauge(|node| flag(has_app_failed(&node.report))),
    )
    .scope(Scope::Max),
    metric(
        "database_problem",
        "1 if the database has a problem that does not stop the node, such as a stale index",
        Gauge(|node| flag(node.report.has_fault(ProblemKind::Database))),
    )
    .scope(Scope::Max),
    metric(
        "archive_age_seconds",
        "Age of the newest state in the archive (leader only). NaN without an archiver",
        Gauge(|node| node.archive_age.map_or(f64::NAN, |age| age.as_secs_f64())),
    )
    .scope(Scope::Max),
    metric(
        "lost_data",
        "1 if this node has lost data and is excluded from the quorum until a leader readmits it",
        Gauge(|node| flag(node.report.lost_data)),
    ),
    metric("term", "Current Raft term", Gauge(|node| node.report.status.term.0 as f64)),
    metric(
        "voters",
        "Number of voters in the configuration",
        Gauge(|node| node.report.status.conf.peers().len() as f64),
    ),
    metric(
        "learners",
        "Number of learners in the configuration",
        Gauge(|node| node.report.status.conf.learners().len() as f64),
    ),
    metric(
        "failure_tolerance",
        "Number of ready voters that can fail without loss of quorum (leader only)",
        Gauge(|node| node.report.failure_tolerance.map_or(f64::NAN, |voters| voters as f64)),
    ),
    metric(
        "leader_changes_total",
        "Total number of leader changes seen by this node",
        Counter(|node| node.metrics.leader_changes as f64),
    ),
    metric(
        "leader_last_contact_seconds",
        "Time since this follower last received a message from the leader",
        Gauge(|node| node.metrics.leader_last_contact_ms.map_or(0.0, seconds)),
    )
    .scope(Scope::Max),
    metric(
        "wall_clock_offset_seconds",
        "Wall clock minus the group time. NaN if this node has no group time",
        Gauge(|node| {
            let offset = |time_ms| (node.report.wall_ms as f64 - time_ms as f64) / 1000.0;
            node.report.group_time_ms.map_or(f64::NAN, offset)
        }),
    )
    .scope(Scope::Max),
    metric(
        "elections_total",
        "Total number of elections in which this node campaigned, by `result`",
        Counters("result", |node| {
            vec![("won", node.metrics.elections.won), ("lost", node.metrics.elections.lost)]
        }),
    ),
    metric(
        "step_downs_total",
        "Total number of times this node stepped down as leader, by `cause`",
        Counters("cause", |node| labelled_counts(&node.metrics.elections.step_downs)),
    ),
    metric(
        "proposals_total",
        "Total number of proposals accepted by this node, by `outcome`: committed or unknown",
        Counters("outcome", |node| {
            vec![
                ("committed", node.metrics.proposals.committed),
                ("unknown", node.metrics.proposals.unknown),
            ]
        }),
    ),
    metric(
        "proposals_rejected_total",
        "Total number of proposals rejected by this node, by `reason`",
        Counters("reason", |node| labelled_counts(&node.metrics.proposals.rejected)),
    ),
    metric(
        "proposals_queued",
        "Number of proposals that count towards the limit of the proposal queue",
        Gauge(|node| node.metrics.proposals.queued as f64),
    )
    .scope(Scope::Sum),
    metric(
        "proposal_seconds",
        "End-to-end proposal latency, from submission until applied",
        Histogram(|node| &node.metrics.proposals.total),
    ),
    metric(
        "queue_seconds",
        "Proposal stage 1: time in the proposal queue",
        Histogram(|node| &node.metrics.proposals.queue),
    ),
    metric(
        "commit_seconds",
        "Proposal stage 2: time from append to commit",
        Histogram(|node| &node.metrics.proposals.commit),
    ),
    metric(
        "apply_wait_seconds",
        "Proposal stage 3: time a committed batch waits for the state machine",
        Histogram(|node| &node.metrics.proposals.apply_wait),
    ),
    metric(
        "apply_seconds",
        "Proposal stage 4: time to apply a batch. A `StoredApp` only stores its writes here",
        Histogram(|node| &node.metrics.proposals.apply),
    ),
    metric(
        "command_seconds",
        "Time that `apply` of an `App` or a `StoredApp` runs for one command, by its `name`",
        Histograms("name", |node| &node.metrics.calls.commands),
    ),
    metric(
        "read_seconds",
        "Time that the closure or the query of one read runs, by its `name`",
        Histograms("name", |node| &node.metrics.calls.reads),
    ),
    metric(
        "reads_total",
        "Total number of linearizable reads, by `mode`: index, lease or failed",
        Counters("mode", |node| {
            let reads = &node.metrics.reads;
            vec![("index", reads.by_index), ("lease", reads.by_lease), ("failed", reads.failed)]
        }),
    ),
    metric(
        "wal_fsync_duration_seconds",
        "Latency of log fsyncs",
        Histogram(|node| &node.metrics.log.fsync),
    )
    .scope(Scope::Log),
    metric(
        "meta_fsync_duration_seconds",
        "Latency of persisting the term and vote",
        Histogram(|node| &node.metrics.log.meta_fsync),
    )
    .scope(Scope::Log),
    metric(
        "disk_stall_seconds",
        "Age of the oldest incomplete write. Reveals a stalled disk, whereas the latency \
         histograms count only completed writes",
        Gauge(|node| seconds(node.metrics.log.disk_stall_ms)),
    )
    .scope(Scope::Log),
    metric(
        "database_bytes",
        "Disk space of the databases of all `StoredApp`s in the directory",
        Gauge(|node| node.metrics.log.database_bytes as f64),
    )
    .scope(Scope::Log),
    metric(
        "database_disk_free_bytes",
        "Free space on the disk of those databases, or 0 if there are none",
        Gauge(|node| node.metrics.log.disk_free_bytes as f64),
    )
    .scope(Scope::Log),
    metric(
        "database_reusable_bytes",
        "The part of `database_bytes` that new data can reuse. It counts as free space too",
        Gauge(|node| node.metrics.log.reusable_bytes as f64),
    )
    .scope(Scope::Log),
    metric(
        "database_low_on_space",
        "1 if the free space is less than `min_free_disk_bytes`, or the log is almost out of space",
        Gauge(|node| flag(node.metrics.log.is_low_on_space)),
    )
    .scope(Scope::Max),
    metric(
        "disk_full",
        "1 if the disk is full",
        Gauge(|node| flag(node.report.status.disk_full.is_some())),
    )
    .scope(Scope::Max),
    metric(
        "log_entries_total",
        "Total number of entries written to the log",
        Counter(|node| node.metrics.log.written_entries as f64),
    )
    .scope(Scope::Log),
    metric(
        "log_bytes_total",
        "Total payload bytes written to the log",
        Counter(|node| node.metrics.log.written_bytes as f64),
    )
    .scope(Scope::Log),
    metric(
        "log_first_index",
        "Index of the first log entry",
        Gauge(|node| node.metrics.log.first.0 as f64),
    ),
    metric(
        "log_last_index",
        "Index of the last log entry",
        Gauge(|node| node.report.status.last_log.index.0 as f64),
    ),
    metric(
        "committed_index",
        "Index of the last committed entry",
        Gauge(|node| node.report.status.committed.0 as f64),
    ),
    metric(
        "applied_index",
        "Index of the last applied entry",
        Gauge(|node| node.report.status.applied.0 as f64),
    ),
    metric(
        "snapshot_index",
        "Last index included in the latest snapshot",
        Gauge(|node| node.report.status.snapshot.index.0 as f64),
    ),
    metric(
        "log_memory_bytes",
        "Size of the log entries in memory",
        Gauge(|node| node.metrics.log.memory_bytes as f64),
    )
    .scope(Scope::Sum),
    metric(
        "log_disk_bytes",
        "Size of the log on disk",
        Gauge(|node| node.metrics.log.disk_bytes as f64),
    )
    .scope(Scope::Sum),
    metric(
        "log_oldest_seconds",
        "Age of the oldest log entry, capped at the process uptime",
        Gauge(|node| seconds(node.metrics.log.oldest_entry_age_ms)),
    ),
    metric(
        "snapshots_total",
        "Total number of snapshot saves and installs, by `result`",
        Counters("result", |node| {
            vec![("ok", node.metrics.log.snapshots), ("failed", node.metrics.log.snapshots_failed)]
        }),
    ),
    metric(
        "snapshot_last_seconds",
        "Duration of the last snapshot operation, by `kind`: save or install",
        Gauges("kind", |node| {
            let duration = |millis: Option<u64>| millis.map_or(f64::NAN, seconds);
            let log = &node.metrics.log;
            vec![
                ("save", duration(log.snapshot_save_ms)),
                ("install", duration(log.snapshot_install_ms)),
            ]
        }),
    ),
    metric(
        "transfers",
        "Number of snapshots that this node is sending, by `kind`: repair, move or backup",
        Gauges("kind", |node| by_transfer_kind(node, |_| 1.0, f64::add)),
    )
    .scope(Scope::Sum),
    metric(
        "transfer_sent_bytes",
        "Bytes that the receivers of those snapshots have read, by `kind`",
        Gauges("kind", |node| {
            by_transfer_kind(node, |transfer| transfer.sent_bytes as f64, f64::add)
        }),
    )
    .scope(Scope::Sum),
    metric(
        "transfer_size_bytes",
        "Estimated size of those snapshots, by `kind`",
        Gauges("kind", |node| {
            by_transfer_kind(node, |transfer| transfer.total_bytes as f64, f64::add)
        }),
    )
    .scope(Scope::Sum),
    metric(
        "transfer_spilled_bytes",
        "Disk space in which this node buffers those snapshots, by `kind`",
        Gauges("kind", |node| {
            by_transfer_kind(node, |transfer| transfer.spilled_bytes as f64, f64::add)
        }),
    )
    .scope(Scope::Sum),
    metric(
        "transfer_age_seconds",
        "Age of the oldest of those transfers, by `kind`",
        Gauges("kind", |node| {
            by_transfer_kind(node, |transfer| seconds(transfer.age_ms), f64::max)
        }),
    )
    .scope(Scope::Max),
    metric(
        "transfer_restarts",
        "Highest number of failed attempts before one of those transfers, by `kind`",
        Gauges("kind", |node| {
            by_transfer_kind(node, |transfer| transfer.restarts.into(), f64::max)
        }),
    )
    .scope(Scope::Max),
    metric(
        "peer_lag_entries",
        "Number of entries by which a peer lags the leader (absent if unknown)",
        Peers(|peer| peer.lag.map_or(f64::NAN, |lag| lag as f64)),
    )
    .scope(Scope::Max),
    metric(
        "peer_needs_snapshot",
        "1 if a peer needs compacted entries and must install a snapshot",
        Peers(|peer| {
            flag(matches!(
                peer.state,
                ReplicationState::NeedsSnapshot | ReplicationState::InstallingSnapshot
            ))
        }),
    )
    .scope(Scope::Max),
    metric(
        "peer_last_contact_seconds",
        "Time since the last response from a peer",
        Peers(|peer| seconds(peer.last_contact_ms)),
    )
    .scope(Scope::Max),
    metric(
        "peer_round_trip_seconds",
        "Minimum recent round-trip time to a peer",
        Peers(|peer| peer.round_trip_us.map_or(f64::NAN, |micros| micros as f64 / 1e6)),
    )
    .scope(Scope::Max),
    metric(
        "peer_inflight_bytes",
        "Size of the entries in flight to a peer",
        Peers(|peer| peer.inflight_bytes as f64),
    )
    .scope(Scope::Sum),
    metric(
        "peer_window_bytes",
        "Maximum size of the entries in flight to a peer",
        Peers(|peer| peer.window_bytes as f64),
    ),
    metric(
        "peer_errors",
        "Number of failed requests since a peer last accepted entries",
        Peers(|peer| peer.errors as f64),
    )
    .scope(Scope::Max),
];

/// Returns whether a group is in some state, according to the report of its local node.
type IsInState = fn(&NodeReport) -> bool;

/// The values of the label `state` of `jraft_groups`.
pub(super) const GROUP_STATES: [(&str, IsInState); 9] = [
    ("all", |_| true),
    ("leader", |report| report.status.is_leader()),
    ("no_leader", |report| is_member(report) && report.status.leader.is_none()),
    ("not_ready", |report| is_member(report) && !report.is_ready()),
    ("no_failure_tolerance", |report| {
        report.failure_tolerance == Some(0) && report.status.conf.peers().len() > 2
    }),
    ("lost_data", |report| report.lost_data),
    ("halted", |report| report.status.halted.is_some()),
    ("diverged", |report| report.has_fault(ProblemKind::Diverged)),
    ("failed", |report| report.status.role == Role::Error),
];

/// Returns `false` for a node that waits to be added, or that was removed.
fn is_member(report: &NodeReport) -> bool {
    let NodeStatus { conf, id, .. } = &report.status;
    (conf.contains(id) || conf.is_learner(id)) && !report.removed
}

/// Returns the addresses at which clients may look for the group, if the node is its leader. The
/// two sides of a split brain can have different histories, but have such an address in common.
fn group_addresses(report: &NodeReport) -> BTreeSet<String> {
    if !report.status.is_leader() {
        return BTreeSet::new();
    }
    let members = report.status.members().map(PeerId::endpoint);
    members.chain(&report.seeds).map(ToString::to_string).collect()
}

/// Combines a value of the node's transfers for each kind. A kind without any has no sample.
fn by_transfer_kind(
    node: &Source,
    read: fn(&TransferReport) -> f64,
    combine: fn(f64, f64) -> f64,
) -> Vec<(&'static str, f64)> {
    let of_kind = |kind: TransferKind| {
        let transfers = node.report.transfers.iter().filter(|transfer| transfer.kind == kind);
        Some((kind.name(), transfers.map(read).reduce(combine)?))
    };
    let kinds = [TransferKind::Repair, TransferKind::Move, TransferKind::Backup];
    kinds.into_iter().filter_map(of_kind).collect()
}

fn labelled_counts(counts: &BTreeMap<String, u64>) -> Vec<(&str, u64)> {
    counts.iter().map(|(name, count)| (name.as_str(), *count)).collect()
}
