//! `Reason`: the reason for a change of role, a refusal or a failure, as data. Its text is made where it is read, outside the node's
//! lock. The words and the numbers are the reference's where it has any.

use std::sync::Arc;
use std::time::Duration;

use jraft_spi::rpc::RpcError;
use jraft_spi::storage::LogDivergence;
use jraft_spi::{
    Cause, Configuration, ConfigurationEntry, LogIndex, NodeId, PeerId, RaftError, Status, Term,
};

use crate::node_status::Role;

/// What a node says to one that it does not hear. That one looks for it.
pub(super) const OTHER_GROUP: &str =
    "belongs to another group of this name, or its members were reset";

/// See the [module](self).
#[derive(Clone, Debug, thiserror::Error)]
pub(crate) enum Reason {
    // A node starts, stands for election, or leads.
    #[error("started")]
    Started,
    #[error("it is the only member")]
    SingleVoter,
    #[error("a majority would vote for it")]
    PreVoteWon,
    #[error("the leader hands over")]
    TimeoutNow,
    #[error("its last candidacy found no majority")]
    ElectionRetry,
    #[error("a majority voted for it")]
    Elected,

    // It follows, or follows no longer.
    #[error("Lost connection from leader {0}.")]
    LeaderLost(PeerId),
    #[error("the process of the leader {0} has ended")]
    LeaderExited(PeerId),
    #[error("A follower's leader_id is reset to NULL as it begins to request_vote.")]
    Campaigning,
    #[error("votes for {0}")]
    VotedFor(PeerId),
    #[error("Vote timeout: fail to get quorum vote-granted.")]
    VoteTimeout,
    #[error("{0} requests votes in a higher term")]
    HigherTermVote(PeerId),
    #[error("a request of {0} has a higher term")]
    HigherTermRequest(PeerId),
    #[error("{0} answered with a higher term")]
    HigherTermResponse(PeerId),
    #[error("{0} leads")]
    NewLeader(PeerId),
    #[error("{0} and {1} lead the same term")]
    LeaderConflict(PeerId, PeerId),

    // It leads no longer.
    #[error("Leader stepped down")]
    SteppedDown,
    /// What was proposed to this leader may or may not be committed.
    #[error("Leader stepped down: {0}")]
    SteppedDownBecause(Box<Self>),
    #[error("Majority of the group dies: {dead}/{of}")]
    QuorumLost { dead: usize, of: usize },
    #[error("its disk has finished no write for {} ms, while others went on{}", stalled_for.as_millis(), error_suffix(full))]
    DiskStalled { stalled_for: Duration, full: Option<Status> },
    #[error("Raft leader is transferring leadership to {0}")]
    TransferringTo(PeerId, Cause),

    // It goes on leading: a transfer failed.
    #[error("{to} has not taken over within {} ms{}", after.as_millis(), error_suffix(error))]
    TransferTimedOut {
        to: PeerId,
        after: Duration,
        error: Option<RpcError>,
        /// It was asked to stand for election, and may still win.
        timeout_now_sent: bool,
    },
    #[error("{} will not stand for election{}", .0, error_suffix(.1))]
    TimeoutNowRejected(PeerId, Option<RpcError>),
    #[error("Candidate not found for any peer")]
    NoSuccessor,
    #[error("{0} is not in the current configuration")]
    NotMember(PeerId),
    #[error("Changing the configuration")]
    JointConf,

    // It changes no members, or had to go itself.
    #[error("Doing another configuration change{}", describe_pending_change(.0))]
    ChangeInProgress(Option<Configuration>),
    #[error("the group lives: {0} leads it. {USE_CHANGE_ADVICE}")]
    HasLeader(PeerId),
    #[error("{0}")]
    InvalidChange(String),
    #[error("Peer {} failed to catch up{}", .0, error_suffix(.1))]
    NotCaughtUp(PeerId, Option<RpcError>),
    #[error("only {alive} of the {of} new voters answer{}", error_suffix(errors))]
    NoNewQuorum { alive: usize, of: usize, errors: Vec<RpcError> },
    #[error("the change was cancelled")]
    Cancelled,
    #[error("This node was removed.")]
    Removed,
    #[error("its members were named by hand")]
    ResetPeers,

    // It ends.
    #[error("{0}")]
    Failed(Status),
    #[error("a bug in the library: {0}")]
    InvariantViolated(String),
    #[error("Raft node is going to quit.")]
    Shutdown,

    // It refuses a request or a task.
    #[error("Node {0} is not in active state, state {1}.")]
    NotActive(NodeId, Role),
    #[error("Is not leader.")]
    NotLeader,
    #[error("Is transferring leadership.")]
    TransferInProgress,
    #[error("Node {0} is shutting down.")]
    ShuttingDown(NodeId),
    #[error("Node {0} log manager is busy.")]
    LogFull(NodeId),
    #[error("{}", .0.message())]
    DiskFull(Status),
    #[error("expected_term={expected} doesn't match current_term={current}")]
    TermMismatch { expected: Term, current: Term },
    #[error("too many promises wait for the disk")]
    TooManyDeferred,
    #[error("the node has failed or shuts down")]
    Stopped,
    #[error("{}", describe_divergence(.0))]
    CommittedConflict(LogDivergence),
    #[error("{0} takes no part, since this group has two histories: see its log")]
    LogDiverged(NodeId),
    #[error("{0} {OTHER_GROUP}")]
    ClusterIdMismatch(NodeId),
    #[error("its data directory was an old copy: it begins anew")]
    RenewingIncarnation,

    /// Its state machine has.
    #[error("{0}")]
    Halted(Status),

    // It does not know what a read must have seen.
    #[error("No leader at term {0}.")]
    NoLeader(Term),
    #[error("Invalid state for readIndex: {0}")]
    CannotRead(Role),
    #[error("Peer {} is not in current configuration: {}", .0, .1.conf)]
    ReadFromNonMember(PeerId, Arc<ConfigurationEntry>),
    #[error("the leader has found no majority that follows it")]
    NotConfirmed,
    #[error("read-index request timeout: no majority has answered the leader")]
    ReadTimedOut,
    #[error(
        "read-index request timeout: this member has applied entry {1}, and the read needs {0}: its state machine is slow, or it catches up"
    )]
    ApplyTimedOut(LogIndex, LogIndex),
    #[error("{0}")]
    LeaderRejected(Status),
    #[error("{0}")]
    LeaderUnreachable(String),
    #[error(
        "Fail to run ReadIndex task, the gap of current node's apply index between leader's commit index over maxReadIndexLag"
    )]
    ReadLagExceeded,

    // It saves or installs no snapshot.
    #[error("This node has no snapshots: its state machine or its storage lacks them.")]
    SnapshotsUnsupported,
    #[error("Node is saving snapshot.")]
    SavingSnapshot,
    #[error("Is loading another snapshot.")]
    InstallingSnapshot,
    #[error("A newer snapshot is under installing")]
    InstallingNewer,
    #[error("Interrupted by the retry InstallSnapshotRequest")]
    InstallRetried,
    #[error("{0}")]
    SnapshotFailed(Status),
}

impl Reason {
    const fn error(&self) -> RaftError {
        match self {
            Self::Started
            | Self::SingleVoter
            | Self::PreVoteWon
            | Self::TimeoutNow
            | Self::ElectionRetry
            | Self::Elected => RaftError::SUCCESS,
            Self::LeaderLost(_)
            | Self::LeaderExited(_)
            | Self::Campaigning
            | Self::QuorumLost { .. } => RaftError::ERAFTTIMEDOUT,
            Self::VotedFor(_) => RaftError::EVOTEFORCANDIDATE,
            Self::VoteTimeout => RaftError::ETIMEDOUT,
            Self::HigherTermRequest(_) => RaftError::EHIGHERTERMREQUEST,
            // The reference has the same number for vote requests.
            Self::HigherTermResponse(_) | Self::HigherTermVote(_) => RaftError::EHIGHERTERMRESPONSE,
            Self::NewLeader(_) => RaftError::ENEWLEADER,
            Self::LeaderConflict(..) => RaftError::ELEADERCONFLICT,
            Self::SteppedDown
            | Self::SteppedDownBecause(_)
            | Self::NotLeader
            | Self::TermMismatch { .. }
            | Self::NoLeader(_)
            | Self::CannotRead(_)
            | Self::ReadFromNonMember(..) => RaftError::EPERM,
            Self::ReadTimedOut | Self::ApplyTimedOut(..) | Self::LeaderUnreachable(_) => {
                RaftError::ETIMEDOUT
            }
            Self::NotConfirmed => RaftError::EAGAIN,
            Self::LeaderRejected(_) => RaftError::EBADNODE,
            Self::ReadLagExceeded | Self::NoSuccessor => RaftError::UNKNOWN,
            Self::DiskStalled { .. } => RaftError::EIO,
            Self::TransferringTo(..) => RaftError::ETRANSFERLEADERSHIP,
            Self::TransferTimedOut { timeout_now_sent: true, .. } => RaftError::ETIMEDOUT,
            Self::TransferTimedOut { timeout_now_sent: false, .. }
            | Self::NotCaughtUp(..)
            | Self::NoNewQuorum { .. } => RaftError::ECATCHUP,
            Self::Cancelled => RaftError::ECANCELED,
            Self::Removed => RaftError::ELEADERREMOVED,
            Self::ResetPeers => RaftError::ESETPEER,
            Self::Failed(_) | Self::SnapshotFailed(_) | Self::Halted(_) => RaftError::EBADNODE,
            Self::InvariantViolated(_) => RaftError::EINTERNAL,
            Self::Shutdown => RaftError::ESHUTDOWN,
            Self::ShuttingDown(_) => RaftError::ENODESHUTDOWN,
            Self::NotActive(..)
            | Self::CommittedConflict(_)
            | Self::LogDiverged(_)
            | Self::ClusterIdMismatch(_)
            | Self::SnapshotsUnsupported
            | Self::NotMember(_)
            | Self::HasLeader(_)
            | Self::InvalidChange(_)
            | Self::InstallingNewer => RaftError::EINVAL,
            Self::InstallRetried => RaftError::EINTR,
            Self::TransferInProgress
            | Self::TimeoutNowRejected(..)
            | Self::JointConf
            | Self::ChangeInProgress(_)
            | Self::LogFull(_)
            | Self::DiskFull(_)
            | Self::TooManyDeferred
            | Self::SavingSnapshot
            | Self::InstallingSnapshot
            | Self::RenewingIncarnation
            | Self::Stopped => RaftError::EBUSY,
        }
    }

    /// The same in one word, if this is why a node leads no longer.
    pub(crate) fn cause(&self) -> Cause {
        match self {
            Self::InvariantViolated(_) => Cause::InternalError,
            Self::Failed(status) | Self::Halted(status) => match status.error() {
                RaftError::ESTATEMACHINE => Cause::StateMachineFailed,
                _ => Cause::StorageFailed,
            },
            Self::DiskStalled { full: Some(_), .. } => Cause::DiskFull,
            Self::DiskStalled { full: None, .. } => Cause::DiskHung,
            Self::TransferringTo(_, cause) => *cause,
            Self::Shutdown => Cause::ShutDown,
            Self::Removed => Cause::Removed,
            Self::ResetPeers => Cause::ResetPeers,
            Self::LeaderExited(_) => Cause::Killed,
            Self::LeaderLost(_) => Cause::Unresponsive,
            Self::QuorumLost { .. } => Cause::QuorumLost,
            Self::HigherTermVote(_)
            | Self::HigherTermRequest(_)
            | Self::HigherTermResponse(_)
            | Self::NewLeader(_) => Cause::HigherTerm,
            Self::LeaderConflict(..) => Cause::TwoLeaders,
            _ => Cause::Unknown,
        }
    }

    /// Whether a leader that steps down for this reason asks the best follower to stand: it is the first to know.
    pub(crate) const fn sends_timeout_now(&self) -> bool {
        matches!(self, Self::Shutdown | Self::Removed | Self::Failed(_) | Self::DiskStalled { .. })
    }

    /// As users and peers are told.
    pub(crate) fn status(&self) -> Status {
        match self {
            Self::SnapshotFailed(status) | Self::LeaderRejected(status) | Self::Halted(status) => {
                status.clone()
            }
            other => Status::new(other.error(), other.to_string()),
        }
    }
}

const USE_CHANGE_ADVICE: &str = "Change the members with `jraft-admin .. change`. Only a group without a leader needs `reset-peers`";

fn describe_divergence(found: &LogDivergence) -> String {
    let LogDivergence { leader, index } = found;
    format!(
        "this group has two histories: entry {index} is committed here, and {leader} led with another one. Keep the data directories of all \
         members: one side has data that the other one lacks. This node takes no part until you have decided. To give its data up, move its \
         directory away: the group restores it. To keep them, see \"Two histories\" in docs/operations.md. Perhaps the members were started with \
         different lists of members, or an old copy of a directory was put back"
    )
}

/// Something that may have caused another failure.
pub(super) trait ErrorText {
    fn text(&self) -> String;
}

impl ErrorText for Status {
    fn text(&self) -> String {
        self.message().to_owned()
    }
}

impl ErrorText for RpcError {
    fn text(&self) -> String {
        match self {
            // The text around it gets a code of its own.
            Self::Remote(status) => status.text(),
            error => error.to_string(),
        }
    }
}

/// The end of a text: what caused the failure, as far as this node knows.
pub(super) fn error_suffix<'a>(
    known: impl IntoIterator<Item = &'a (impl ErrorText + 'a)>,
) -> String {
    let texts: Vec<String> = known.into_iter().map(ErrorText::text).collect();
    if texts.is_empty() { String::new() } else { format!(": {}", texts.join("; ")) }
}

/// The end of a text: what the change under way leads to, and when there may be another one.
fn describe_pending_change(new: &Option<Configuration>) -> String {
    let Some(new) = new else { return ".".to_owned() };
    format!(
        ", to {new}. It ends when the new members have caught up, or do not answer: then try again"
    )
}
