//! A node's health and metrics at one point in time.
//!
//! The Prometheus metrics, the status page and `jraft-admin` are all derived from these. Counters
//! start at 0 when the node starts. Durations carry their unit as a suffix: `_ms`, `_us`.
//!
//! Nodes and tools of different releases exchange these types, so a missing field is empty.

use std::collections::BTreeMap;
use std::fmt;
use std::time::Duration;

use jraft_spi::metrics::HistogramSnapshot;
use jraft_spi::{Endpoint, Fault, HistoryId, LogId, LogIndex, NodeOptions, PeerId, ProblemKind};
use serde::{Deserialize, Serialize};

use crate::health::report::new_report;
use crate::node_status::NodeStatus;
use crate::peer_reports::versions::first_protocol_version;

/// A node's status and health, as returned by `Node::report` and `CliService::list_groups`.
#[non_exhaustive]
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(default = "missing_fields")]
pub struct NodeReport {
    /// The node's identity, role, term, leader and configuration.
    pub status: NodeStatus,
    /// The version of this library.
    pub version: String,
    /// The application's `App::VERSION`.
    pub app_version: u32,
    /// The highest application version that all members run, as far as this node knows.
    pub common_app_version: u32,
    /// The application version that the group has reached, according to the entries that this node
    /// has applied. No older binary can run. 0 for a `StateMachine`, and for a `StoredApp` before
    /// its first migration.
    pub active_app_version: u32,
    /// The highest protocol version of jraft that this binary supports.
    pub protocol_version: u32,
    /// The protocol version that the log records, according to the entries that this node has
    /// applied. No older binary can run. 0 if it records none, as for a `StateMachine`, and from a
    /// binary with protocol version 1.
    pub active_protocol_version: u32,
    /// Whether the application decides when its version rises, with
    /// `RaftGroupBuilder::version_limit`.
    pub has_version_limit: bool,
    /// Whether the node is running or replaying a migration of a `StoredApp`.
    pub is_migrating: bool,
    /// The name and version of the database library of a `StoredApp`, such as `SQLite 3.51.1`, if
    /// its store reports one.
    pub database_engine: Option<String>,
    /// The node's wall clock, in milliseconds since the Unix epoch.
    pub wall_ms: u64,
    /// The node's estimate of the group time at the moment of `wall_ms`. `None` if
    /// the node has not received it yet, or if the group has no group time.
    pub group_time_ms: Option<u64>,
    /// Time since the known leader last changed, including a change to no leader.
    pub leader_age_ms: u64,
    /// The election timeout that is in effect. 0 from SOFAJRaft and from an older binary.
    pub election_timeout_ms: u64,
    /// The last index included in the backup that the node keeps, or else in its newest snapshot.
    /// 0 if it has neither, and for a `StoredApp`, which saves only checkpoints.
    pub full_snapshot: LogIndex,
    /// The snapshots that the node is sending to peers and backups. A transfer that waits for its
    /// turn to start is not listed.
    pub transfers: Vec<TransferReport>,
    /// The number of additional voters that can fail before the group loses its quorum. Only voters
    /// that pass all checks count. Set only on the leader.
    pub failure_tolerance: Option<u64>,
    /// What needs the operator's attention. Only the leader reports
    /// [`Diverged`](ProblemKind::Diverged), because it compares the members' hashes.
    pub faults: Vec<Fault>,
    /// The node's incarnation: a random ID that changes when it loses data. 0 if it has none, as
    /// with SOFAJRaft.
    pub incarnation: u64,
    /// The incarnation that the node's configuration records for each voter. Another incarnation of
    /// that voter does not count toward the node's quorum.
    pub recorded_incarnations: BTreeMap<PeerId, u64>,
    /// Whether the node has lost data, and is excluded from the quorum until a leader readmits it.
    pub lost_data: bool,
    /// Whether the node has its log but not its database, and waits for a snapshot from a leader.
    pub lost_database: bool,
    /// The last entry that the database holds, if the log has lost it. That entry is committed, so
    /// forcing a configuration whose logs all lack it would lose acknowledged writes.
    pub database_ahead_of_log: Option<LogId>,
    /// The history in which the node takes part. It is later than [`NodeStatus::history_id`] if the
    /// log lacks the entry that records a recovery, for example after a corruption.
    pub latest_history_id: HistoryId,
    /// Whether the node was removed from its group. It is then not ready, but does not affect the
    /// readiness of its process.
    pub removed: bool,
    /// The addresses at which the node looks for its group, including its own. Empty if it was
    /// started without seeds.
    pub seeds: Vec<Endpoint>,
    /// Whether a node with seeds joins as a learner instead of a voter.
    pub joins_as_learner: bool,
    /// Whether a node with seeds and without a log has only just started, so that the members of an
    /// existing group may not have contacted it yet.
    pub is_listening: bool,
    /// A node that is or was a member, if a node with seeds and without a log knows of one.
    pub known_member: Option<PeerId>,
    /// Why the node's place in the group needs attention, although it serves: it is a new member
    /// that does not vote yet, or its initial configuration could create a second group.
    pub membership_warning: Option<String>,
    /// What the node has done recently.
    pub activity: Activity,
    /// The checks that fail, each with the reason.
    pub failed_checks: BTreeMap<Check, String>,
    /// The replication progress of each other member. Empty except on the leader.
    pub peers: BTreeMap<PeerId, PeerReport>,
}

/// Returns the values of the fields that an older release does not send. Each sends the status.
fn missing_fields() -> NodeReport {
    let group = "unknown".parse().expect("the name is valid");
    let status = NodeStatus::new(group, Endpoint::new("unknown", 0).into());
    NodeReport { protocol_version: first_protocol_version(), ..new_report(status) }
}

impl NodeReport {
    /// Returns the node's [faults](Self::faults) of one kind.
    pub fn faults_of(&self, kind: ProblemKind) -> impl Iterator<Item = &Fault> {
        self.faults.iter().filter(move |fault| fault.kind == kind)
    }

    /// Returns whether the node has a [fault](Self::faults) of this kind.
    pub fn has_fault(&self, kind: ProblemKind) -> bool {
        self.faults_of(kind).next().is_some()
    }

    /// Returns `wait`, which outlasts an election with the default options, for those of this node.
    #[doc(hidden)]
    pub fn scale_wait(&self, wait: Duration) -> Duration {
        NodeOptions::scale_wait(wait, self.election_timeout_ms)
    }

    /// Returns whether the node passes all checks except [`Check::Space`], as `/readyz` does.
    ///
    /// A ready node counts toward the quorum, can vote, and has persisted and applied the entries
    /// that were committed three election timeouts ago. Stop a voter only if the other ready voters
    /// form a quorum.
    pub fn is_ready(&self) -> bool {
        self.failed_checks.keys().all(|check| !check.affects_readiness())
    }

    /// Returns whether the history IDs show that `other` belongs to a separate group.
    pub fn is_in_other_history(&self, other: &Self) -> bool {
        // The logs of two members record different IDs if one has lost its later entries.
        let latest = self.latest_history_id.latest();
        let is_in_same_history = latest != 0 && latest == other.latest_history_id.latest();
        !is_in_same_history && self.status.history_id.conflicts_with(other.status.history_id)
    }

    /// Returns the members that do not respond, lag or are not ready. Empty except on the leader.
    pub fn unhealthy_peers(&self) -> impl Iterator<Item = &PeerId> {
        let unhealthy = self.peers.iter().filter(|(_, peer)| !peer.ready || peer.problem.is_some());
        unhealthy.map(|(id, _)| id)
    }

    /// Returns the members that should not be made the leader: those that are unhealthy or
    /// [unfit](PeerReport::unfit_to_lead). Empty except on the leader.
    pub fn peers_unfit_to_lead(&self) -> impl Iterator<Item = &PeerId> {
        let unfit = self.peers.iter().filter(|(_, peer)| peer.unfit_to_lead.is_some());
        self.unhealthy_peers().chain(unfit.map(|(id, _)| id))
    }

    /// Returns a warning if the node's wall clock differs from the group time by more than 10 s.
    ///
    /// Such a node is still ready, because the group time does not depend on its wall clock.
    pub fn clock_warning(&self) -> Option<String> {
        const MAX_DIFFERENCE_MS: u64 = 10_000;
        let group_time_ms = self.group_time_ms?;
        let difference_ms = self.wall_ms.abs_diff(group_time_ms);
        let direction = if self.wall_ms < group_time_ms { "behind" } else { "ahead of" };
        (difference_ms > MAX_DIFFERENCE_MS).then(|| {
            format!(
                "wall clock is {} s {direction} the group time; see \
                 docs/tasks/halts.md#wrong-clocks",
                difference_ms.saturating_add(500) / 1000
            )
        })
    }
}

/// The recent work of a node, and the size of its data. A value is `None` if it is unknown.
#[non_exhaustive]
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct Activity {
    /// The entries that the group has committed per second, over the last 2 to 4 s.
    pub commits_per_s: Option<f64>,
    /// The reads that this node has served per second, over the same time.
    pub reads_per_s: Option<f64>,
    /// The disk space of the database of a `StoredApp`.
    pub database_bytes: Option<u64>,
    /// The time since this node has sent a backup, if it has since its start.
    pub last_backup_age_ms: Option<u64>,
    /// The slowest recent calls, as in [`CallMetrics::slowest`](crate::CallMetrics::slowest).
    pub slow_calls: Vec<crate::SlowCall>,
}

/// A snapshot that a node is sending.
#[non_exhaustive]
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct TransferReport {
    /// Why it is sent.
    pub kind: TransferKind,
    /// The sender.
    pub from: PeerId,
    /// The receiver, unless this is a backup.
    pub to: Option<PeerId>,
    /// The bytes that the receiver has read.
    pub sent_bytes: u64,
    /// The size of the snapshot, or 0 if that is unknown. For a stream, this is an estimate until
    /// the sender has read all of its state.
    pub total_bytes: u64,
    /// Time since this attempt started.
    pub age_ms: u64,
    /// The number of earlier attempts that have failed. For a peer, only those of this leader
    /// count.
    pub restarts: u32,
    /// The disk space in which the sender buffers the stream, until the transfer ends.
    pub spilled_bytes: u64,
    /// Whether the sender still reads its database, which cannot reuse the space of changed rows
    /// meanwhile.
    pub holds_view: bool,
}

impl TransferReport {
    /// Describes a transfer that has just started.
    pub const fn new(kind: TransferKind, from: PeerId, to: Option<PeerId>) -> Self {
        Self {
            kind,
            from,
            to,
            sent_bytes: 0,
            total_bytes: 0,
            age_ms: 0,
            restarts: 0,
            spilled_bytes: 0,
            holds_view: false,
        }
    }
}

/// Why a node sends a snapshot.
#[non_exhaustive]
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum TransferKind {
    /// A member has lost its data, or needs entries that are compacted.
    Repair,
    /// A node is being added to the group, as when a replica moves to another machine.
    Move,
    /// An operator is taking a backup.
    Backup,
    /// A kind that this version of the library does not know, reported by a newer node.
    #[serde(other)]
    Unknown,
}

impl TransferKind {
    /// Returns the name that JSON and metrics use, such as `repair`.
    pub const fn name(self) -> &'static str {
        match self {
            Self::Repair => "repair",
            Self::Move => "move",
            Self::Backup => "backup",
            Self::Unknown => "unknown",
        }
    }
}

/// A condition that a healthy node meets.
#[non_exhaustive]
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Check {
    /// The node is an active member that has its data, and its state machine has not halted.
    Member,
    /// The node is in contact with a leader in both directions, or is a leader that can serve.
    Leader,
    /// The disk is not full.
    Disk,
    /// The node has caught up with the leader's log.
    Log,
    /// The node can vote.
    Votes,
    /// The node knows the group time, if its group has one.
    Time,
    /// The disk of the database has at least `min_free_disk_bytes` free. A node that fails only
    /// this check is still ready, so that clients can reach it to delete data.
    Space,
    /// A check that this version of the library does not know, reported by a newer node.
    #[serde(other)]
    Unknown,
}

impl Check {
    /// Returns whether a node that fails this check should receive no clients.
    pub fn affects_readiness(self) -> bool {
        self != Self::Space
    }
}

impl fmt::Display for Check {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.serialize(f)
    }
}

/// A node's counters, gauges and histograms, as returned by `Node::metrics`. Corresponds to
/// SOFAJRaft's `NodeMetrics`.
#[non_exhaustive]
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct NodeMetrics {
    /// Time since the node started.
    pub uptime_ms: u64,
    /// Time since the last message from the leader. `None` on a leader, or if there is no leader.
    pub leader_last_contact_ms: Option<u64>,
    /// The number of leader changes that this node has observed.
    pub leader_changes: u64,
    /// Log, snapshot and disk metrics.
    pub log: LogMetrics,
    /// Proposal counts and latencies.
    pub proposals: ProposalMetrics,
    /// Linearizable read counts.
    pub reads: ReadMetrics,
    /// The durations of the application's commands and reads.
    pub calls: crate::CallMetrics,
    /// Election and step-down counts.
    pub elections: ElectionMetrics,
    /// The options that differ from their defaults, by name.
    pub options: BTreeMap<String, String>,
}

/// Log, snapshot and disk metrics of a node.
///
/// `written_entries` and the fields after it are measured per log engine (the storage backend that
/// writes the log). If several groups share an engine, these fields cover all of them.
#[non_exhaustive]
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct LogMetrics {
    /// The index of the first entry that has not been compacted.
    pub first: LogIndex,
    /// The number of snapshots saved or installed.
    pub snapshots: u64,
    /// The number of snapshots that failed.
    pub snapshots_failed: u64,
    /// The duration of the last snapshot save.
    pub snapshot_save_ms: Option<u64>,
    /// The time taken to download and load the last snapshot from a leader.
    pub snapshot_install_ms: Option<u64>,
    /// The estimated size of the entries in memory.
    pub memory_bytes: u64,
    /// The estimated size of the entries on disk.
    pub disk_bytes: u64,
    /// The age of the oldest entry in the log. For entries recovered from disk, the age is measured
    /// from startup.
    pub oldest_entry_age_ms: u64,
    /// The number of entries written.
    pub written_entries: u64,
    /// The total payload size of the entries written.
    pub written_bytes: u64,
    /// The disk space of all databases in the directory of a `StoredApp`.
    pub database_bytes: u64,
    /// The free space on the disk of those databases, or 0 if there are none.
    pub disk_free_bytes: u64,
    /// The part of `database_bytes` that holds no data, and that new data can reuse.
    pub reusable_bytes: u64,
    /// Whether the free space is less than the option `min_free_disk_bytes`, or the log has no room
    /// for its next segment and will soon need it.
    pub is_low_on_space: bool,
    /// The number of fsyncs of the log and the Raft metadata.
    pub fsyncs: u64,
    /// The latency of log fsyncs.
    pub fsync: HistogramSnapshot,
    /// The latency of persisting the term and vote.
    pub meta_fsync: HistogramSnapshot,
    /// The age of the oldest write in flight. This reveals a stalled disk, which the histograms do
    /// not, because they record only completed writes.
    pub disk_stall_ms: u64,
}

/// Proposal outcomes, and the latency of each stage of a proposal.
#[non_exhaustive]
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct ProposalMetrics {
    /// The number of commands that were proposed on this node and have been committed and applied.
    pub committed: u64,
    /// The number of rejected proposals, by reason.
    pub rejected: BTreeMap<String, u64>,
    /// The number of proposals with an unknown outcome.
    pub unknown: u64,
    /// The current length of the proposal queue. In a forwarding group, this counts the member's
    /// commands until they have a result.
    pub queued: u64,
    /// Time spent in the proposal queue.
    pub queue: HistogramSnapshot,
    /// Time from leaving the queue until commit.
    pub commit: HistogramSnapshot,
    /// Time from commit until the state machine receives the batch.
    pub apply_wait: HistogramSnapshot,
    /// The duration of one `on_apply` call, which applies a batch.
    pub apply: HistogramSnapshot,
    /// End-to-end latency.
    pub total: HistogramSnapshot,
}

/// Counts of the linearizable reads requested on a node.
#[non_exhaustive]
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct ReadMetrics {
    /// Reads whose read index was confirmed by a quorum or obtained from the leader.
    pub by_index: u64,
    /// Reads served immediately under this node's leader lease.
    pub by_lease: u64,
    /// Reads that failed.
    pub failed: u64,
}

/// Counts of a node's campaigns and step-downs.
#[non_exhaustive]
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct ElectionMetrics {
    /// Campaigns that this node won.
    pub won: u64,
    /// Campaigns that this node lost.
    pub lost: u64,
    /// The number of times that this node stepped down, by [`Cause`](jraft_spi::Cause).
    pub step_downs: BTreeMap<String, u64>,
}

/// The leader's view of replication to another member.
#[non_exhaustive]
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct PeerReport {
    /// The state of its replicator.
    pub state: ReplicationState,
    /// The number of entries by which the member lags the leader's log. `None` if the leader does
    /// not know the member's log, for example because the member has been down since the election.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub lag: Option<u64>,
    /// Why the leader considers the member unhealthy, if it does. The member's own
    /// [checks](NodeReport::failed_checks) can show further problems.
    pub problem: Option<String>,
    /// Whether the member passed all its own checks at its last response.
    pub ready: bool,
    /// Why priorities and load balancing do not move the leadership to the member, if they do not:
    /// it has recently given it up, is connected to fewer voters than another member, or is much
    /// slower.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub unfit_to_lead: Option<String>,
    /// Time since the member's last response.
    pub last_contact_ms: u64,
    /// Whether the member has responded within the election timeout.
    pub reachable: bool,
    /// Time since the leader asked for the member's latest report, which has its versions. `None`
    /// if there is none since the election, or since a connection was lost.
    pub report_age_ms: Option<u64>,
    /// The minimum recent heartbeat round-trip time.
    pub round_trip_us: Option<u64>,
    /// The size of the entries in flight.
    pub inflight_bytes: u64,
    /// The flow control limit on `inflight_bytes`.
    pub window_bytes: u64,
    /// The number of failed requests since the member last accepted entries.
    pub errors: u64,
    /// The error of the last request, if it failed. For a member that lags although it responds to
    /// heartbeats, this is the error with which it last rejected entries.
    pub error: Option<String>,
}

/// The state of the leader's replicator for one member.
#[non_exhaustive]
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum ReplicationState {
    /// Searching for the last index at which the logs match.
    Probe,
    /// Streaming entries.
    Replicate,
    /// The member needs a snapshot, because the entries that it lacks have been compacted.
    NeedsSnapshot,
    /// The member is installing a snapshot.
    InstallingSnapshot,
    /// A state that this version of the library does not know, reported by a newer node.
    #[default]
    #[serde(other)]
    Unknown,
}
