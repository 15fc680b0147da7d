//! The reasons for role changes, rejections and failures, as data.
//!
//! A reason is formatted only where it is used, outside the node lock. Where SOFAJRaft has an
//! equivalent, the message and error code are copied from it, which is why some messages are
//! capitalized.

use std::sync::Arc;
use std::time::Duration;

use jraft_spi::message::{StartMethod, SupportedVersions};
use jraft_spi::rpc::RpcError;
use jraft_spi::storage::LogDivergence;
use jraft_spi::{
    Cause, Configuration, ConfigurationEntry, LogIndex, NodeId, PeerId, RaftError, Status, Term,
};

use super::handover::reason::HandoverReason;
use super::recovery::history_id::HistoryMismatch;
use crate::node_status::Role;

/// The error code for a request whose history ID differs from the receiver's. No other rejection of
/// a vote request uses this code, so a candidate can recognize the mismatch.
pub(super) const HISTORY_ID_MISMATCH: RaftError = RaftError::ESTALE;

/// Why a role changed, or why an operation failed.
///
/// The `#[error]` attribute of each variant has its message, and [`Self::status`] adds the error
/// code.
#[derive(Clone, Debug, thiserror::Error)]
#[allow(missing_docs, reason = "the message of a variant describes it and its fields")]
pub enum Reason {
    // Startup, campaigns and elections.
    #[error("started")]
    Started,
    #[error("it is the only voter")]
    SingleVoter,
    #[error("won the pre-vote")]
    PreVoteWon,
    #[error("leadership transfer")]
    TimeoutNow,
    #[error("the previous election reached no quorum")]
    ElectionRetry,
    #[error("won the election")]
    Elected,

    // Starting or ceasing to follow a leader.
    #[error("Lost connection from leader {0}.")]
    LeaderLost(PeerId),
    #[error("the process of leader {0} has exited")]
    LeaderExited(PeerId),
    #[error("A follower's leader_id is reset to NULL as it begins to request_vote.")]
    Campaigning,
    #[error("voted for {0}")]
    VotedFor(PeerId),
    #[error("Vote timeout: fail to get quorum vote-granted.")]
    VoteTimeout,
    #[error("vote request from {0} has a higher term")]
    HigherTermVote(PeerId),
    #[error("request from {0} has a higher term")]
    HigherTermRequest(PeerId),
    #[error("response from {0} has a higher term")]
    HigherTermResponse(PeerId),
    #[error("{0} is the new leader")]
    NewLeader(PeerId),
    #[error("{0} and {1} are leaders in the same term")]
    LeaderConflict(PeerId, PeerId),

    // Step down.
    #[error("Leader stepped down")]
    SteppedDown,
    /// The error for proposals that were pending when the leader stepped down. They may still
    /// commit.
    #[error("Leader stepped down: {0}")]
    SteppedDownBecause(Box<Self>),
    #[error("Majority of the group dies: {dead}/{total}")]
    QuorumLost { dead: usize, total: usize },
    /// `full` holds the storage error if the disk stalled because it is full.
    #[error("disk completed no write for {} ms while followers were ahead or waiting{}", stalled_for.as_millis(), error_suffix(full))]
    DiskStalled { stalled_for: Duration, full: Option<Status> },
    /// Holds the target of the transfer, and why the transfer was started.
    #[error("Raft leader is transferring leadership to {0}")]
    TransferringTo(PeerId, Cause),
    /// The leader has stepped down in favor of this successor, because a transfer timed out.
    #[error("handing over to {0}, because {1}")]
    HandingOver(PeerId, HandoverReason),

    // Failed leadership transfers.
    #[error("leadership transfer to {target} timed out after {} ms{}", elapsed.as_millis(), error_suffix(error))]
    TransferTimedOut {
        target: PeerId,
        elapsed: Duration,
        error: Option<RpcError>,
        /// Whether TimeoutNow was sent, in which case the successor may still win.
        timeout_now_sent: bool,
    },
    #[error("{} did not accept the leadership transfer{}", .0, error_suffix(.1))]
    TimeoutNowRejected(PeerId, Option<RpcError>),
    #[error("Candidate not found for any peer")]
    NoSuccessor,
    #[error("{0} is not in the current configuration")]
    NotMember(PeerId),
    /// A leadership transfer was requested during a membership change.
    #[error("Changing the configuration")]
    TransferDuringConfChange,

    // Membership changes.
    #[error("Doing another configuration change{}", describe_pending_change(.0))]
    ChangeInProgress(Option<Configuration>),
    #[error("the group has a live leader, {0}. {USE_CHANGE_ADVICE}")]
    HasLeader(PeerId),
    #[error("{0}")]
    InvalidChange(String),
    /// The configuration is not the one that a conditional change expects.
    #[error("{0}")]
    ConditionFailed(String),
    #[error("Peer {} failed to catch up{}", .0, error_suffix(.1))]
    NotCaughtUp(PeerId, Option<RpcError>),
    #[error("only {available} of the {total} new voters accept entries{}", error_suffix(errors))]
    NewVotersLackQuorum { available: usize, total: usize, errors: Vec<RpcError> },
    /// Holds a voter whose state machine has halted, and the reason that the voter reported.
    #[error("the new configuration depends on {0}, where {1}")]
    VoterHalted(PeerId, String),
    #[error("the new configuration depends on {0}, but its database is lost: wait for its repair")]
    VoterLostDatabase(PeerId),
    #[error(
        "{peer} runs application version {} and protocol version {}, but the group runs {} and \
         {}: upgrade {peer} first",
        versions.app_version,
        versions.protocol_version,
        required.app_version,
        required.protocol_version
    )]
    VoterOutdated { peer: PeerId, versions: SupportedVersions, required: SupportedVersions },
    #[error(
        "{0} has the data directory of {1}, or a copy of it. If that member has moved, replace it \
         with {0}. Otherwise start {0} with an empty directory"
    )]
    DirectoryOfVoter(PeerId, PeerId),
    #[error("the change was cancelled")]
    Cancelled,
    #[error("This node was removed.")]
    Removed,
    #[error("the configuration was forced by reset-peers")]
    ResetPeers,
    #[error(
        "the member {0} of another group with this name counts this node as a voter. This node has \
         probably lost its data, and created a second group. See docs/tasks/divergence.md#split-brain"
    )]
    VoterOfOtherGroup(PeerId),

    // Creating and joining a group with seeds.
    #[error("the group exists: {0} is or was one of its members")]
    GroupExists(PeerId),
    #[error("the old address {0} still responds to the leader")]
    OldAddressResponds(PeerId),
    #[error(
        "{0} has the data directory of {1}, but is the address of another member. Start it at its \
         old address, or see docs/tasks/members.md#swapped-addresses. If that other member is lost, \
         remove {0} instead"
    )]
    AddressInUse(PeerId, PeerId),
    #[error(
        "the leader {0} was started without seeds, so only an operator can change the members. See \
         docs/tasks/members.md#replacing-a-member"
    )]
    LeaderWithoutSeeds(PeerId),
    #[error(
        "while the voter {0} is unavailable, the quorum would depend on a new member. Bring that \
         voter back. If it is lost, remove it with `jraft-admin remove`"
    )]
    VoterUnavailable(PeerId),
    #[error("{0} is being repaired")]
    BeingRepaired(PeerId),
    #[error("{0} has no data, and has not verified yet that this is its only group")]
    GroupNotFound(PeerId),
    #[error(
        "this node has a copy of the data directory of {0}, which is running and is the member \
         now. To add a member, start this node with an empty directory. See \
         docs/tasks/members.md#copies-of-a-data-directory"
    )]
    CopyOfRunningMember(PeerId),
    #[error(
        "{0} has created or restored its group alone, and would create a second one after the \
         loss of its disk. Before you add a voter, restart it with `seeds`, and without \
         `initial_conf` or `recover_from`"
    )]
    LoneFounder(PeerId),

    // Failure and shutdown.
    #[error("{0}")]
    Failed(Status),
    #[error("internal error (a bug in jraft): {0}")]
    InvariantViolated(String),
    #[error("Raft node is going to quit.")]
    Shutdown,

    // Rejected requests and proposals.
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
    /// Too many AppendEntries responses are deferred until their entries are durable.
    #[error("too many responses waiting for fsync (limit {0})")]
    TooManyDeferredResponses(usize),
    #[error("the node has failed or is shutting down")]
    Stopped,
    #[error("{}", describe_divergence(.0))]
    CommittedConflict(LogDivergence),
    #[error("{0} is inactive because its log has diverged; see its log output")]
    LogDiverged(NodeId),
    #[error("history ID mismatch: {0} {1}")]
    HistoryIdMismatch(NodeId, HistoryMismatch),
    #[error(
        "{node} was started with {own}, but according to its leader the group was started with \
         {leader}: start all members with the same method"
    )]
    StartMethodMismatch { node: NodeId, own: StartMethod, leader: StartMethod },
    /// Holds the voter's initial configuration, then the candidate's.
    #[error(
        "the voter has the initial configuration {}, but the candidate has {}; restart the members \
         with the same one",
        .0[0],
        .0[1]
    )]
    InitialConfMismatch(Box<[Configuration; 2]>),
    /// The incarnation is the ID of the data directory. The node generates a new one, so that the
    /// leader treats the node as a member that has lost data.
    #[error("the node has lost data, and is renewing its incarnation")]
    RenewingIncarnation,
    #[error(
        "{0}. This member does not campaign or serve reads until a leader has repaired it. See \
         docs/tasks/disk.md#lost-and-swapped-databases"
    )]
    DatabaseLost(String),
    #[error("the database is ahead of the applied index, because the node has just started")]
    Replaying,

    /// The state machine has halted.
    #[error("{0}")]
    Halted(Status),

    // Failed reads.
    #[error("No leader at term {0}.")]
    NoLeader(Term),
    #[error("Invalid state for readIndex: {0}")]
    CannotRead(Role),
    #[error("Peer {} is not in current configuration: {}", .0, .1.conf)]
    ReadFromNonMember(PeerId, Arc<ConfigurationEntry>),
    #[error("the leader could not confirm its leadership with a quorum")]
    NotConfirmed,
    #[error("read-index request timeout: no quorum responded to the leader")]
    ReadTimedOut,
    /// Holds the read index, then the applied index.
    #[error(
        "read-index request timeout: applied index {1} has not reached read index {0}; the \
         state machine is slow or the node is catching up"
    )]
    ApplyTimedOut(LogIndex, LogIndex),
    /// The leader responded to this node's ReadIndex request with an error.
    #[error("{0}")]
    LeaderRejected(Status),
    #[error("{0}")]
    LeaderUnreachable(String),
    #[error(
        "Fail to run ReadIndex task, the gap of current node's apply index between leader's commit index over maxReadIndexLag"
    )]
    ReadLagExceeded,

    // Failed snapshots.
    #[error("snapshots are not supported by this node's state machine or storage")]
    SnapshotsUnsupported,
    #[error("Node is saving snapshot.")]
    SavingSnapshot,
    #[error("Is loading another snapshot.")]
    InstallingSnapshot,
    #[error("A newer snapshot is under installing")]
    InstallingNewerSnapshot,
    #[error("Interrupted by the retry InstallSnapshotRequest")]
    InstallRetried,
    #[error(
        "saving a snapshot has made no progress for {} s, so the log is not compacted and this \
         member cannot repair others. Its `SaveSnapshot`, database or disk is blocked",
        .0.as_secs()
    )]
    SaveStalled(Duration),
    #[error("{0}")]
    SnapshotFailed(Status),
}

impl Reason {
    /// Returns the SOFAJRaft error code.
    ///
    /// SOFAJRaft also uses `EHIGHERTERMRESPONSE` for a vote request with a higher term.
    const fn error_code(&self) -> RaftError {
        match self {
            Self::Started | Self::SingleVoter | Self::PreVoteWon => RaftError::SUCCESS,
            Self::TimeoutNow | Self::ElectionRetry | Self::Elected => RaftError::SUCCESS,
            Self::LeaderLost(_) | Self::LeaderExited(_) => RaftError::ERAFTTIMEDOUT,
            Self::Campaigning | Self::QuorumLost { .. } => RaftError::ERAFTTIMEDOUT,
            Self::VotedFor(_) => RaftError::EVOTEFORCANDIDATE,
            Self::HigherTermRequest(_) => RaftError::EHIGHERTERMREQUEST,
            Self::HigherTermResponse(_) | Self::HigherTermVote(_) => RaftError::EHIGHERTERMRESPONSE,
            Self::NewLeader(_) => RaftError::ENEWLEADER,
            Self::LeaderConflict(..) | Self::VoterOfOtherGroup(_) => RaftError::ELEADERCONFLICT,
            Self::SteppedDown | Self::SteppedDownBecause(_) => RaftError::EPERM,
            Self::NotLeader | Self::TermMismatch { .. } | Self::NoLeader(_) => RaftError::EPERM,
            Self::CannotRead(_) | Self::ReadFromNonMember(..) => RaftError::EPERM,
            Self::ReadTimedOut | Self::ApplyTimedOut(..) => RaftError::ETIMEDOUT,
            Self::VoteTimeout | Self::LeaderUnreachable(_) => RaftError::ETIMEDOUT,
            Self::TransferTimedOut { timeout_now_sent: true, .. } => RaftError::ETIMEDOUT,
            Self::NotConfirmed | Self::Replaying => RaftError::EAGAIN,
            Self::ReadLagExceeded | Self::NoSuccessor => RaftError::UNKNOWN,
            Self::DiskStalled { .. } => RaftError::EIO,
            Self::TransferringTo(..) | Self::HandingOver(..) => RaftError::ETRANSFERLEADERSHIP,
            Self::TransferTimedOut { timeout_now_sent: false, .. }
            | Self::NotCaughtUp(..)
            | Self::VoterHalted(..)
            | Self::VoterLostDatabase(_)
            | Self::VoterOutdated { .. }
            | Self::NewVotersLackQuorum { .. } => RaftError::ECATCHUP,
            Self::Cancelled => RaftError::ECANCELED,
            Self::Removed => RaftError::ELEADERREMOVED,
            Self::ResetPeers => RaftError::ESETPEER,
            Self::Failed(_) | Self::SnapshotFailed(_) | Self::Halted(_) => RaftError::EBADNODE,
            Self::LeaderRejected(_) | Self::DatabaseLost(_) => RaftError::EBADNODE,
            Self::InvariantViolated(_) => RaftError::EINTERNAL,
            Self::Shutdown => RaftError::ESHUTDOWN,
            Self::ShuttingDown(_) => RaftError::ENODESHUTDOWN,
            Self::NotActive(..)
            | Self::CommittedConflict(_)
            | Self::LogDiverged(_)
            | Self::StartMethodMismatch { .. }
            | Self::SnapshotsUnsupported
            | Self::NotMember(_)
            | Self::HasLeader(_)
            | Self::InitialConfMismatch(_)
            | Self::InvalidChange(_)
            | Self::DirectoryOfVoter(..)
            | Self::AddressInUse(..)
            | Self::LeaderWithoutSeeds(_)
            | Self::LoneFounder(_)
            | Self::InstallingNewerSnapshot => RaftError::EINVAL,
            Self::GroupExists(_) | Self::CopyOfRunningMember(_) => RaftError::EEXISTS,
            Self::OldAddressResponds(_) | Self::BeingRepaired(_) => RaftError::EBUSY,
            Self::VoterUnavailable(_) | Self::GroupNotFound(_) => RaftError::EBUSY,
            Self::ConditionFailed(_) => RaftError::ESTALE,
            Self::HistoryIdMismatch(..) => HISTORY_ID_MISMATCH,
            Self::InstallRetried => RaftError::EINTR,
            Self::TransferInProgress
            | Self::TimeoutNowRejected(..)
            | Self::TransferDuringConfChange
            | Self::ChangeInProgress(_)
            | Self::LogFull(_)
            | Self::DiskFull(_)
            | Self::TooManyDeferredResponses(_)
            | Self::SavingSnapshot
            | Self::InstallingSnapshot
            | Self::SaveStalled(_)
            | Self::RenewingIncarnation
            | Self::Stopped => RaftError::EBUSY,
        }
    }

    /// Classifies this reason as the cause of a step down.
    pub fn cause(&self) -> Cause {
        match self {
            Self::InvariantViolated(_) => Cause::InternalError,
            Self::Failed(status) | Self::Halted(status) => match status.error() {
                RaftError::ESTATEMACHINE => Cause::StateMachineFailed,
                _ => Cause::StorageFailed,
            },
            Self::DiskStalled { full: Some(_), .. } => Cause::DiskFull,
            Self::DiskStalled { full: None, .. } => Cause::DiskHung,
            Self::TransferringTo(_, cause) => *cause,
            Self::HandingOver(_, reason) => reason.cause(),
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
            Self::LeaderConflict(..) | Self::VoterOfOtherGroup(_) => Cause::TwoLeaders,
            _ => Cause::Unknown,
        }
    }

    /// Returns whether a leader that steps down for this reason sends TimeoutNow to the most
    /// suitable follower. Without TimeoutNow, the followers would wait for an election timeout
    /// before they campaign.
    pub(crate) const fn sends_timeout_now(&self) -> bool {
        matches!(
            self,
            Self::Shutdown
                | Self::Removed
                | Self::Failed(_)
                | Self::DiskStalled { .. }
                | Self::HandingOver(..)
        )
    }

    /// Converts this reason to the status that callers and peers receive.
    pub fn status(&self) -> Status {
        match self {
            Self::SnapshotFailed(status) | Self::LeaderRejected(status) | Self::Halted(status) => {
                status.clone()
            }
            _ => Status::new(self.error_code(), self.to_string()),
        }
    }
}

const USE_CHANGE_ADVICE: &str =
    "Use `jraft-admin .. change`; `reset-peers` is only for a group without a leader";

fn describe_divergence(divergence: &LogDivergence) -> String {
    let LogDivergence { leader, index } = divergence;
    format!(
        "log divergence: entry {index} may be committed on this node, but leader {leader} has a \
         different one. Keep the data directories of all members, because each side may have \
         data that the other lacks. This node stays inactive until you choose a side. If \
         you discard its data for this group, the leader restores it. For the procedure, \
         see docs/tasks/divergence.md#split-brain. Likely causes: members were \
         started with different initial configurations, or a stale copy of a directory was \
         restored"
    )
}

/// An error that can be appended to a message as its cause.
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
            // Omit the code, because the enclosing status has its own.
            Self::Remote(status) => status.text(),
            error => error.to_string(),
        }
    }
}

/// Returns a message suffix that lists the underlying errors, if any.
pub(super) fn error_suffix<'a>(
    errors: impl IntoIterator<Item = &'a (impl ErrorText + 'a)>,
) -> String {
    let texts: Vec<String> = errors.into_iter().map(ErrorText::text).collect();
    if texts.is_empty() { String::new() } else { format!(": {}", texts.join("; ")) }
}

/// Returns a message suffix with the pending change's new configuration and advice on when to
/// retry.
fn describe_pending_change(new_conf: &Option<Configuration>) -> String {
    let Some(new_conf) = new_conf else { return ".".to_owned() };
    format!(", to {new_conf}. Retry after the new members have caught up or timed out")
}
