//! Notable events, as structured values. The flight recorder (the node's in-memory history of
//! recent events) receives all of them, and most are also logged.
//!
//! They are formatted outside the node lock, as a message followed by `key=value` fields.

use std::sync::Arc;
use std::time::Duration;

use jraft_spi::message::VoteRejection;
use jraft_spi::rpc::RpcError;
use jraft_spi::{Cause, Configuration, ConfigurationEntry, LogId, LogIndex, PeerId, Status, Term};

use super::election::no_leader::rejection_suffix;
use super::health::log_hash_check::HashMismatch;
use super::health::peer_health::PeerHealthSummary;
use super::membership::history::HistoryMismatch;
use super::reason::{Reason, error_suffix};
use crate::node_status::{Halted, Role};

/// An entry for the flight recorder and the log.
#[derive(Debug, thiserror::Error)]
pub(crate) enum LogEvent {
    /// An admin request from the caller `by`. If the request makes the leader step down,
    /// `step_down_cause` is reported as the cause.
    #[error("admin request: {request}; from={by}")]
    AdminRequest { by: String, request: String, step_down_cause: Option<Cause> },
    #[error("slow disk write; duration_ms={}", .0.as_millis())]
    SlowDisk(Duration),
    /// This node is the leader, and one of its disk writes is still incomplete after the given
    /// duration.
    #[error("disk write stalled; elapsed_ms={}", .0.as_millis())]
    DiskStalled(Duration),
    #[error("slow state machine call; method={0} duration_ms={ms}", ms = .1.as_millis())]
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
    #[error("stopped following leader; leader={leader} term={term} last_contact_ms={} reason={reason}", since_contact.as_millis())]
    StopFollowing { leader: PeerId, term: Term, since_contact: Duration, reason: Reason },
    #[error("granted vote; candidate={candidate} term={term}")]
    VoteGranted { candidate: PeerId, term: Term },
    #[error("rejected vote request from {candidate} for term {term}{}", rejection_suffix(Some(*reason)))]
    VoteRejected { candidate: PeerId, term: Term, reason: VoteRejection },
    #[error("received leadership transfer; leader={leader} cause={cause}")]
    TimeoutNowReceived { leader: PeerId, cause: Cause },
    #[error("peer {peer} has not responded for {} ms{}", since_contact.as_millis(), error_suffix(error))]
    PeerUnresponsive { peer: PeerId, since_contact: Duration, error: Option<RpcError> },
    #[error("peer is responding again; peer={peer} last_contact_ms={}", since_contact.as_millis())]
    PeerRecovered { peer: PeerId, since_contact: Duration },
    /// This node removed the entries from `first` to `last`, because they conflict with the
    /// leader's log.
    #[error(
        "truncating conflicting entries {} to {} of terms {} to {} for leader {leader}{}",
        .first.index, .last.index, .first.term, .last.term, if is_large_truncation(first, last) { STALE_COPY_ADVICE } else { "" }
    )]
    LogTruncated { first: LogId, last: LogId, leader: PeerId },
    /// A follower lacks entries that it had acknowledged.
    #[error("log mismatch, probing; peer={peer} last_index={peer_last}")]
    FollowerLostEntries { peer: PeerId, peer_last: LogIndex },
    /// `failures` counts consecutive failures of the same kind.
    #[error(
        "replication failed; peer={peer} failures={failures} error={}",
        error.as_ref().map_or_else(|| "unexpected response".to_owned(), ToString::to_string)
    )]
    ReplicationFailed { peer: PeerId, failures: u32, error: Option<RpcError> },
    /// The given member has lost its data. This node detected that from a vote or another response
    /// that the member sent.
    #[error(
        "voter lost its data or runs with another member's directory, and is excluded from \
         the quorum until a leader readmits it. If directories were swapped, stop those \
         members and swap them back; peer={0}"
    )]
    DataLoss(PeerId),
    #[error(
        "acknowledged entries are missing, so the data directory is a stale copy; this node \
         is excluded from the quorum until the leader readmits it"
    )]
    StaleDirectory,
    #[error("this node is repaired after its data loss, and votes again")]
    Readmitted,
    /// The leader could not read the entries that `peer` needs next.
    #[error(
        "cannot read entries for a peer, sending a snapshot instead; peer={peer} error={}",
        error.message()
    )]
    UnreadableEntries { peer: PeerId, error: Status },
    #[error("log entry is corrupt, compacting past it after the next snapshot; index={0}")]
    LogCorrupt(LogIndex),
    /// This node rejected a request from a node with an incompatible log history.
    #[error(
        "cluster ID mismatch: rejected a request, because this node {1}. Keep both data \
         directories until you have chosen one, and see \"Split brain\" in docs/operations.md; \
         peer={0}"
    )]
    ClusterIdMismatch(PeerId, HistoryMismatch),
    #[error("voter caught up after data loss, readmitting it to the quorum; peer={0}")]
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
    #[error("ignoring the initial configuration in favor of the one in the log; conf={} initial_conf={}", .0.conf, .1)]
    InitialConfIgnored(Arc<ConfigurationEntry>, Configuration),
    /// This node's data directory belongs to another member.
    #[error(
        "data directory belongs to {0}. If two nodes' directories were swapped, swap them \
         back. If the members have new addresses, see \"Address changes\" in \
         docs/operations.md"
    )]
    ForeignDirectory(PeerId),
    #[error("{}", .0.message())]
    DiskFull(Status),
    #[error("disk space is available again")]
    DiskSpaceAvailable,
    #[error("saved snapshot; last={0}")]
    SnapshotSaved(LogId),
    #[error("saved checkpoint; last={0}")]
    CheckpointSaved(LogId),
    #[error("fetching snapshot; last={last} from={from}")]
    SnapshotFetching { last: LogId, from: PeerId },
    #[error("installed snapshot; last={0}")]
    SnapshotInstalled(LogId),
    /// Saving or installing a snapshot failed.
    #[error("snapshot failed; error={0}")]
    SnapshotFailed(Status),
    /// A file of the latest snapshot could not be served to a peer.
    #[error("snapshot is corrupt, saving another; reason={0}")]
    SnapshotCorrupt(String),
    #[error(
        "compacted entries that a lagging peer needs, so it must install a snapshot. If that \
         repeats, the peer is too slow: raise log_retention_for_peer_bytes or log_dir_bytes; \
         peer={peer} retained_bytes={max_bytes}"
    )]
    RetentionExceeded { peer: PeerId, max_bytes: u64 },
    #[error("peer installed snapshot; peer={peer} last={last}")]
    SnapshotSent { peer: PeerId, last: LogIndex },
    /// A call of the named state machine method is still running after the given duration.
    #[error(
        "state machine call is blocking all applies, and deadlocks if it waits for a \
         command of its own group; method={0} elapsed_secs={secs}", secs = .1.as_secs()
    )]
    StuckCall(&'static str, Duration),
    /// The state machine halted.
    #[error(
        "{}. Until it is restarted, this member still votes and stores entries, but serves no \
         reads. See \"Halted state machines\" in docs/operations.md", .0.reason.message()
    )]
    Halted(Halted),
    #[error("{0} {1}. See \"State divergence\" in docs/operations.md")]
    LogHashMismatch(PeerId, HashMismatch),
    #[error("node failed and stopped participating; error={}", .0.message())]
    NodeFailed(Status),
}

/// The severity of a [`LogEvent`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Level {
    /// Kept in the flight recorder only.
    RecorderOnly,
    /// This level and the higher ones are also logged.
    Info,
    Warning,
    Error,
}

impl LogEvent {
    pub(crate) const fn level(&self) -> Level {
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
            | Self::Role { .. }
            | Self::StartFollowing { .. }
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
            Self::NodeFailed(_) | Self::Halted(_) | Self::LogHashMismatch(..) => Level::Error,
            _ => Level::Warning,
        }
    }
}

const STALE_COPY_ADVICE: &str = ". A deposed leader rarely leaves this many uncommitted entries. \
    They may have been committed, and other members may be running on stale copies of their data \
    directories. See \"Log divergence\" in docs/operations.md";

/// Returns whether more entries are truncated than a deposed leader normally leaves uncommitted.
const fn is_large_truncation(first: &LogId, last: &LogId) -> bool {
    last.index.0 - first.index.0 >= 1000
}
