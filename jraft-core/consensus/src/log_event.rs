//! Notable events, as structured values. The flight recorder keeps all of them except the steps of
//! an election, and most are also logged.
//!
//! They are formatted outside the node lock, as a message (`Display`) and its fields.

use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use jraft_spi::message::VoteRejection;
use jraft_spi::rpc::RpcError;
use jraft_spi::{Cause, Configuration, ConfigurationEntry, LogId, LogIndex, PeerId, Status, Term};

use super::diagnosis::no_leader::rejection_suffix;
use super::diagnosis::trace::ElectionEvent;
use super::handover::reason::HandoverReason;
use super::health::PeerHealthSummary;
use super::health::log_hash_check::HashMismatch;
use super::reason::{Reason, error_suffix};
use super::recovery::corrupt_database::CORRUPTION_ADVICE;
use super::recovery::history_id::HistoryMismatch;
use crate::health::Blocker;
use crate::node_status::{Halted, Role};

/// An entry for the flight recorder and the log.
///
/// The `#[error]` attribute of each variant has its message, and [`Self::fields`] returns the
/// values that are logged with it.
#[derive(Debug, thiserror::Error)]
#[allow(missing_docs, reason = "the message and the logged fields of a variant describe it")]
pub enum LogEvent {
    /// An admin request from the caller `by`. If the request makes the leader step down,
    /// `step_down_cause` is reported as the cause.
    #[error("admin request: {request}")]
    AdminRequest { by: String, request: String, step_down_cause: Option<Cause> },
    #[error("slow disk write")]
    SlowDisk(Duration),
    /// This node is the leader, and one of its disk writes is still incomplete after the given
    /// duration.
    #[error("disk write stalled")]
    DiskStalled(Duration),
    #[error("slow state machine call")]
    SlowCall(&'static str, Duration),
    /// The role or the term changed. `peer_health` is set when a leader steps down.
    #[error("role changed from {} (term {}) to {} (term {})", .from.0, .from.1, .to.0, .to.1)]
    Role {
        from: (Role, Term),
        to: (Role, Term),
        reason: Reason,
        peer_health: Option<Box<PeerHealthSummary>>,
    },
    #[error("following {leader} in term {term}")]
    StartFollowing { leader: PeerId, term: Term },
    /// `since_contact` is the time since the last leader contact.
    #[error("stopped following leader")]
    StopFollowing { leader: PeerId, term: Term, since_contact: Duration, reason: Reason },
    #[error("{0}")]
    Election(Box<ElectionEvent>),
    #[error("granted vote")]
    VoteGranted { candidate: PeerId, term: Term },
    #[error("rejected vote request from {candidate} for term {term}{}", rejection_suffix(Some(*reason)))]
    VoteRejected { candidate: PeerId, term: Term, reason: VoteRejection },
    #[error("handing over the leadership to {successor}, because {reason}")]
    HandingOver { successor: PeerId, reason: HandoverReason },
    #[error("received leadership transfer")]
    TimeoutNowReceived { leader: PeerId, cause: Cause },
    #[error("peer {peer} has not responded for {} ms{}", since_contact.as_millis(), error_suffix(error))]
    PeerUnresponsive { peer: PeerId, since_contact: Duration, error: Option<RpcError> },
    #[error("peer is responding again")]
    PeerRecovered { peer: PeerId, since_contact: Duration },
    /// This node removed the entries from `first` to `last`, because they conflict with the
    /// leader's log.
    #[error(
        "truncating conflicting entries {} to {} of terms {} to {} for leader {leader}{}",
        .first.index,
        .last.index,
        .first.term,
        .last.term,
        if is_large_truncation(first, last) { STALE_COPY_ADVICE } else { "" }
    )]
    LogTruncated { first: LogId, last: LogId, leader: PeerId },
    /// A follower lacks entries that it had acknowledged.
    #[error("log mismatch, probing")]
    FollowerLostEntries { peer: PeerId, peer_last: LogIndex },
    /// `failures` counts consecutive failures of the same kind.
    #[error("replication failed")]
    ReplicationFailed { peer: PeerId, failures: u32, error: Option<RpcError> },
    /// The given member has lost its data. This node detected that from a vote or another response
    /// that the member sent.
    #[error(
        "voter lost its data or runs with another member's directory, and is excluded from \
         the quorum until a leader readmits it. If directories were swapped, stop those \
         members and swap them back"
    )]
    DataLoss(PeerId),
    #[error(
        "acknowledged entries are missing, so the data directory is an earlier one or a stale \
         copy; this node is excluded from the quorum until the leader readmits it"
    )]
    StaleDirectory,
    #[error("this node is repaired after its data loss, and votes again")]
    Readmitted,
    /// The leader could not read the entries that `peer` needs next.
    #[error("cannot read entries for a peer, sending a snapshot instead")]
    UnreadableEntries { peer: PeerId, error: Status },
    #[error("log entry is corrupt, compacting past it after the next snapshot")]
    LogCorrupt(LogIndex),
    /// This node rejected a request from a node with an incompatible log history.
    #[error(
        "history ID mismatch: rejected a request, because this node {1}. Keep both data \
         directories until you have chosen one, and see docs/tasks/divergence.md#split-brain"
    )]
    HistoryIdMismatch(PeerId, HistoryMismatch),
    #[error("voter caught up after data loss, readmitting it to the quorum")]
    VoterReadmitted(PeerId),
    /// A quorum follows this leader, but too few members grant it the lease that it needs to serve
    /// reads locally.
    #[error(
        "no leader lease: too many members run SOFAJRaft or have a shorter \
         election_timeout_ms; reads fall back to ReadIndex"
    )]
    NoLease,
    /// The group has had no leader for a long time. Contains the diagnosis.
    #[error("{}", .0.message())]
    NoLeader(Status, Cause),
    /// This node is new and has no initial configuration, so it waits to be added to a group.
    #[error("no configuration yet; waiting to be added to a group")]
    AwaitingMembership,
    /// The log's configuration differs from the initial one, and takes precedence.
    #[error("ignoring the initial configuration in favor of the one in the log")]
    InitialConfIgnored(Arc<ConfigurationEntry>, Configuration),
    /// This node's data directory belongs to another member.
    #[error(
        "data directory belongs to {0}. That is expected once after an address change; see \
         docs/tasks/members.md#changing-addresses. If two nodes' directories were swapped by \
         mistake, swap them back"
    )]
    ForeignDirectory(PeerId),
    #[error("{}", .0.message())]
    DiskFull(Status),
    #[error("disk space is available again")]
    DiskSpaceAvailable,
    #[error("saved snapshot")]
    SnapshotSaved(LogId),
    #[error("saved checkpoint")]
    CheckpointSaved(LogId),
    #[error("fetching snapshot")]
    SnapshotFetching { last: LogId, from: PeerId },
    #[error("installed snapshot")]
    SnapshotInstalled(LogId),
    /// Saving or installing a snapshot failed.
    #[error("snapshot failed")]
    SnapshotFailed(Status),
    /// A file of the latest snapshot could not be served to a peer.
    #[error("snapshot is corrupt, saving another")]
    SnapshotCorrupt(String),
    #[error(
        "compacted entries that a lagging peer needs, so it must install a snapshot. If that \
         repeats, the peer is too slow: raise log_retention_for_peer_bytes or log_dir_bytes"
    )]
    RetentionExceeded { peer: PeerId, max_bytes: u64 },
    #[error("peer has installed the snapshot")]
    SnapshotSent { peer: PeerId, last: LogIndex },
    /// A call of the state machine is still running after the given duration.
    #[error("{0}")]
    StuckCall(Blocker, Duration),
    /// The state machine halted.
    #[error(
        "{}. Restart it with a fixed binary. Until then, this member still votes and stores \
         entries, but serves no reads. See docs/tasks/halts.md#halted-state-machines",
        .0.reason.message()
    )]
    Halted(Halted),
    /// The state machine halted, and its database is corrupt or its state has diverged.
    #[error(
        "{}. Until it is repaired, this member still votes and stores entries, but serves no reads",
        .0.reason.message()
    )]
    HaltedUntilRepair(Halted),
    #[error(
        "replaced the state that had diverged at entry {0} with the leader's, and kept a copy. See \
         docs/tasks/divergence.md#finding-the-cause"
    )]
    StateRepaired(LogIndex),
    #[error("the database is corrupt: {0}. {CORRUPTION_ADVICE}")]
    DatabaseCorrupt(String),
    #[error("{0} {1}. See docs/tasks/divergence.md#state-divergence")]
    LogHashMismatch(PeerId, HashMismatch),
    #[error("node failed and stopped participating")]
    NodeFailed(Status),
}

/// The severity of a [`LogEvent`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Level {
    /// Kept in the flight recorder only.
    RecorderOnly,
    /// Part of normal operation, such as a role change. This level and the higher ones are also
    /// logged.
    Info,
    /// A problem that the group tolerates, but that may need the operator's attention.
    Warning,
    /// The node has failed, its state machine has halted, or members have applied different
    /// entries.
    Error,
}

/// The value of a field of a [`LogEvent`].
#[derive(Debug, thiserror::Error)]
pub enum Field {
    /// An integer, which a structured logger keeps as a number.
    #[error("{0}")]
    Number(u64),
    /// Any other value, formatted with `Display`.
    #[error("{0}")]
    Text(String),
}

pub(super) fn text(value: impl fmt::Display) -> Field {
    Field::Text(value.to_string())
}

pub(super) const fn millis(duration: &Duration) -> Field {
    Field::Number(duration.as_millis() as u64)
}

impl LogEvent {
    /// Returns the key-value pairs that complete the message.
    pub fn fields(&self) -> Vec<(&'static str, Field)> {
        use self::Field::Number;
        match self {
            Self::Election(event) => event.fields(),
            Self::AdminRequest { by, .. } => vec![("from", text(by))],
            Self::SlowDisk(time) | Self::DiskStalled(time) => vec![("duration_ms", millis(time))],
            Self::SlowCall(method, time) => {
                vec![("method", text(method)), ("duration_ms", millis(time))]
            }
            Self::StuckCall(blocker, time) => {
                let name = blocker.field().map(|(key, name)| (key, text(name)));
                name.into_iter().chain([("duration_ms", millis(time))]).collect()
            }
            Self::Role { to: (_, term), reason, .. } => {
                vec![("term", Number(term.0)), ("reason", text(reason))]
            }
            Self::StartFollowing { leader: peer, term }
            | Self::VoteGranted { candidate: peer, term } => {
                vec![("peer", text(peer)), ("term", Number(term.0))]
            }
            Self::StopFollowing { leader, term, since_contact, reason } => vec![
                ("peer", text(leader)),
                ("term", Number(term.0)),
                ("last_contact_ms", millis(since_contact)),
                ("reason", text(reason)),
            ],
            Self::TimeoutNowReceived { leader, cause } => {
                vec![("peer", text(leader)), ("cause", text(cause))]
            }
            Self::PeerRecovered { peer, since_contact } => {
                vec![("peer", text(peer)), ("last_contact_ms", millis(since_contact))]
            }
            Self::FollowerLostEntries { peer, peer_last: index }
            | Self::SnapshotSent { peer, last: index } => {
                vec![("peer", text(peer)), ("index", Number(index.0))]
            }
            Self::ReplicationFailed { peer, failures, error } => vec![
                ("peer", text(peer)),
                ("failures", Number((*failures).into())),
                ("error", error.as_ref().map_or_else(|| text("unexpected response"), text)),
            ],
            Self::DataLoss(peer)
            | Self::HistoryIdMismatch(peer, _)
            | Self::VoterReadmitted(peer) => {
                vec![("peer", text(peer))]
            }
            Self::UnreadableEntries { peer, error } => {
                vec![("peer", text(peer)), ("error", text(error.message()))]
            }
            Self::LogCorrupt(index) => vec![("index", Number(index.0))],
            Self::InitialConfIgnored(entry, initial) => {
                vec![("conf", text(&entry.conf)), ("initial_conf", text(initial))]
            }
            Self::SnapshotSaved(last)
            | Self::CheckpointSaved(last)
            | Self::SnapshotInstalled(last) => {
                vec![("index", Number(last.index.0)), ("term", Number(last.term.0))]
            }
            Self::SnapshotFetching { last, from } => {
                vec![("peer", text(from)), ("index", Number(last.index.0))]
            }
            Self::SnapshotFailed(error) => vec![("error", text(error))],
            Self::NodeFailed(error) => vec![("error", text(error.message()))],
            Self::SnapshotCorrupt(reason) => vec![("reason", text(reason))],
            Self::RetentionExceeded { peer, max_bytes } => {
                vec![("peer", text(peer)), ("bytes", Number(*max_bytes))]
            }
            _ => Vec::new(),
        }
    }

    /// Returns the message, followed by the fields as `; key=value key=value`.
    pub fn describe(&self) -> String {
        let mut line = self.to_string();
        for (position, (key, value)) in self.fields().into_iter().enumerate() {
            let separator = if position == 0 { "; " } else { " " };
            line += &format!("{separator}{key}={value}");
        }
        line
    }

    /// Returns whether the failure or the return of one process causes this event in many groups.
    pub const fn is_caused_by_peer(&self) -> bool {
        matches!(self, Self::ReplicationFailed { .. } | Self::NoLeader(..) | Self::DataLoss(_))
    }

    /// Returns the severity, which determines whether the event is logged.
    pub const fn level(&self) -> Level {
        match self {
            Self::LogTruncated { first, last, .. } if !is_large_truncation(first, last) => {
                Level::Info
            }
            Self::SlowDisk(_)
            | Self::DiskStalled(_)
            | Self::SlowCall(..)
            | Self::StopFollowing { .. }
            | Self::VoteRejected { .. }
            | Self::TimeoutNowReceived { .. }
            | Self::PeerUnresponsive { .. }
            | Self::PeerRecovered { .. } => Level::RecorderOnly,
            Self::AdminRequest { .. }
            | Self::HandingOver { .. }
            | Self::Role { .. }
            | Self::StartFollowing { .. }
            | Self::Election(_)
            | Self::VoteGranted { .. }
            | Self::AwaitingMembership
            | Self::VoterReadmitted(_)
            | Self::Readmitted
            | Self::DiskSpaceAvailable
            | Self::SnapshotSaved(_)
            | Self::CheckpointSaved(_)
            | Self::SnapshotFetching { .. }
            | Self::SnapshotInstalled(_)
            | Self::SnapshotSent { .. } => Level::Info,
            Self::NodeFailed(_)
            | Self::Halted(_)
            | Self::HaltedUntilRepair(_)
            | Self::DatabaseCorrupt(_)
            | Self::LogHashMismatch(..) => Level::Error,
            _ => Level::Warning,
        }
    }
}

const STALE_COPY_ADVICE: &str = ". A deposed leader rarely leaves this many uncommitted entries. \
    They may have been committed, and other members may be running on stale copies of their data \
    directories. See docs/tasks/divergence.md#split-brain";

/// Returns whether more entries are truncated than a deposed leader normally leaves uncommitted.
const fn is_large_truncation(first: &LogId, last: &LogId) -> bool {
    last.index.0 - first.index.0 >= 1000
}
