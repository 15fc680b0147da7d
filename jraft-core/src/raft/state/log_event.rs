//! `LogEvent`: what a node remembers of a decision, as data. Most notes are lines in the log of the application, too. Their text is made outside the
//! lock.

use std::sync::Arc;
use std::time::Duration;

use jraft_spi::message::VoteRejection;
use jraft_spi::rpc::RpcError;
use jraft_spi::{Cause, Configuration, ConfigurationEntry, LogId, LogIndex, PeerId, Status, Term};

use super::election::no_leader::rejection_suffix;
use super::health::log_hash_check::HashMismatch;
use super::health::peer_health::PeerHealthSummary;
use super::reason::{Reason, error_suffix};
use crate::node_status::{Halted, Role};

/// See the [module](self).
#[derive(Debug, thiserror::Error)]
pub(crate) enum LogEvent {
    /// A tool changes something, and a leader would lead no longer for this reason.
    #[error("{by} asks: {request}")]
    AdminRequest { by: String, request: String, ends: Option<Cause> },
    #[error("the disk took {} ms for a write", .0.as_millis())]
    SlowDisk(Duration),
    /// Leaders: a write has not ended yet.
    #[error("a write has waited for the disk for {} ms", .0.as_millis())]
    DiskStalled(Duration),
    #[error("the application was in {0} for {ms} ms", ms = .1.as_millis())]
    SlowCall(&'static str, Duration),
    /// The role or the term changed. Leaders that step down say how their peers were.
    #[error("{} of term {} becomes {} of term {}", .from.0, .from.1, .to.0, .to.1)]
    Role {
        from: (Role, Term),
        to: (Role, Term),
        reason: Reason,
        peer_health: Option<Box<PeerHealthSummary>>,
    },
    #[error("following {leader} in term {term}")]
    StartFollowing { leader: PeerId, term: Term },
    /// A follower has no leader any more. It heard the last one so long ago.
    #[error("follows {leader} of term {term} no longer, which it heard {} ms ago: {reason}", silent.as_millis())]
    StopFollowing { leader: PeerId, term: Term, silent: Duration, reason: Reason },
    #[error("votes for {candidate} in term {term}")]
    VoteGranted { candidate: PeerId, term: Term },
    #[error("refuses {candidate} its vote for term {term}{}", rejection_suffix(Some(*reason)))]
    VoteRejected { candidate: PeerId, term: Term, reason: VoteRejection },
    /// A leader hands over to this node.
    #[error("{leader} asks this node to lead ({cause})")]
    TimeoutNowReceived { leader: PeerId, cause: Cause },
    /// Leaders: a peer does not answer any more.
    #[error("{peer} has not answered for {} ms{}", silent.as_millis(), error_suffix(error))]
    PeerUnresponsive { peer: PeerId, silent: Duration, error: Option<RpcError> },
    #[error("{peer} answers again, after {} ms", silent.as_millis())]
    PeerRecovered { peer: PeerId, silent: Duration },
    /// The leader has other entries in the place of these.
    #[error(
        "cuts off the entries {} to {} of terms {} to {}: {leader} leads with others{}",
        .first.index, .last.index, .first.term, .last.term, if is_large_truncation(first, last) { STALE_COPY_ADVICE } else { "" }
    )]
    LogTruncated { first: LogId, last: LogId, leader: PeerId },
    /// A follower lacks entries that it had acknowledged.
    #[error("{peer} does not match after {after}: probing")]
    Mismatch { peer: PeerId, after: LogIndex },
    /// Entries do not reach a follower, for the `times`th time in a row.
    #[error(
        "replication to {peer} fails ({times}): {}",
        error.as_ref().map_or_else(|| "a strange answer".to_owned(), ToString::to_string)
    )]
    ReplicationFailed { peer: PeerId, times: u32, error: Option<RpcError> },
    /// A member that lost its data votes for this node, or follows it.
    #[error(
        "{0} has lost its data, or runs with the directory of another member: it does not count until a leader has restored it. If directories \
         were only mixed up, stop their members and put them back"
    )]
    DataLoss(PeerId),
    /// This node lacks entries that it has acknowledged.
    #[error(
        "lacks entries that it has acknowledged: its data directory is an old copy. It counts again when the leader has restored it"
    )]
    StaleDirectory,
    /// A node of another group, or of an older history of this one, sent a request.
    #[error(
        "refuses {0}: it belongs to another group of this name, or to this group before its members were reset. Keep both data directories until \
         you know which data you want; see \"Two groups of one name\" in docs/operations.md"
    )]
    ClusterIdMismatch(PeerId),
    #[error("{0} has all entries again, and counts from now on")]
    VoterReadmitted(PeerId),
    /// A majority follows this leader, and grants it no lease.
    #[error(
        "has no lease: too many members grant none, since they run SOFAJRaft or have a shorter election_timeout_ms; reads ask a majority instead"
    )]
    NoLease,
    /// There has been no leader for some time. The text says why.
    #[error("{}", .0.message())]
    NoLeader(Status, Cause),
    /// A new node without members.
    #[error("has no members yet, and waits until the leader of a group adds it")]
    AwaitingMembership,
    /// The log has other members than the initial configuration, which does not count then.
    #[error("the members are {}, as the log says; the initial configuration {} is not used", .0.conf, .1)]
    InitialConfIgnored(Arc<ConfigurationEntry>, Configuration),
    /// The data directory of this node is that of another member.
    #[error(
        "its data directory belongs to {0}. If two nodes have swapped their directories, swap them back. If the members have new addresses, see \
         \"New addresses\" in docs/operations.md"
    )]
    ForeignDirectory(PeerId),
    #[error("{}", .0.message())]
    DiskFull(Status),
    #[error("there is room on the disk again")]
    DiskSpaceAvailable,
    /// There is a new snapshot.
    #[error("saved a snapshot up to {0}")]
    SnapshotSaved(LogId),
    /// A leader wants this node to continue from a snapshot.
    #[error("fetching a snapshot up to {last} from {from}")]
    SnapshotFetching { last: LogId, from: PeerId },
    #[error("installed a snapshot up to {0}")]
    SnapshotInstalled(LogId),
    /// A snapshot was not saved or not installed.
    #[error("no new snapshot: {0}")]
    SnapshotFailed(Status),
    /// A peer continues from a snapshot of this leader.
    #[error("{peer} lacked entries that are compacted, and has a snapshot up to {last} now")]
    SnapshotSent { peer: PeerId, last: LogIndex },
    /// The application has been in this method for so long.
    #[error(
        "the application has been in {0} for {secs} s: nothing is applied until it returns, which it never does if it waits for a command of its \
         own group", secs = .1.as_secs()
    )]
    LongCall(&'static str, Duration),
    #[error(
        "{}. Until then it stores entries and votes, but serves no reads. See \"A command halts \
         state machines\" in docs/operations.md", .0.reason.message()
    )]
    Halted(Halted),
    /// A member has applied other entries than this leader.
    #[error("{0} {1}. See \"Members with different states\" in docs/operations.md")]
    LogHashMismatch(PeerId, HashMismatch),
    #[error("this node has failed, and takes no part any more: {}", .0.message())]
    NodeFailed(Status),
}

/// Who sees a note.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Level {
    /// Whoever asks the recorder of the node.
    Recorder,
    /// Whoever reads the log, too.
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
            | Self::PeerRecovered { .. } => Level::Recorder,
            Self::AdminRequest { .. }
            | Self::Role { .. }
            | Self::StartFollowing { .. }
            | Self::VoteGranted { .. }
            | Self::AwaitingMembership
            | Self::VoterReadmitted(_)
            | Self::DiskSpaceAvailable
            | Self::SnapshotSaved(_)
            | Self::SnapshotFetching { .. }
            | Self::SnapshotInstalled(_)
            | Self::SnapshotSent { .. } => Level::Info,
            Self::NodeFailed(_) | Self::Halted(_) | Self::LogHashMismatch(..) => Level::Error,
            _ => Level::Warning,
        }
    }
}

const STALE_COPY_ADVICE: &str = ". That many are seldom left uncommitted. Perhaps other members run with old copies of their data directories, and these entries were \
    committed. See \"Two histories\" in docs/operations.md";

/// A leader that falls seldom leaves so many entries uncommitted.
const fn is_large_truncation(first: &LogId, last: &LogId) -> bool {
    last.index.0 - first.index.0 >= 1000
}
