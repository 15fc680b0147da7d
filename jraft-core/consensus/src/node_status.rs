//! The externally visible state of a node, as plain data.

use std::fmt;

use jraft_spi::{Configuration, GroupId, HistoryId, LogId, LogIndex, PeerId, Status, Term};
use serde::{Deserialize, Serialize};

/// The Raft role or lifecycle state of a node.
///
/// Variants are ordered as in SOFAJRaft's `State`: leader roles first, active roles before `Error`.
#[non_exhaustive]
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
#[doc(alias("State", "getNodeState"))]
pub enum Role {
    /// The leader of its term.
    Leader,
    /// The leader, with a leadership transfer in progress.
    Transferring,
    /// Campaigning for votes.
    Candidate,
    /// Following a leader, or waiting for one.
    Follower,
    /// Stopped by a fatal error. The node must be restarted.
    Error,
    /// Not started yet.
    Uninitialized,
    /// Shutting down.
    ShuttingDown,
    /// Shut down.
    Shutdown,
}

impl Role {
    /// Returns whether the node has failed, or its shutdown has begun.
    pub const fn has_stopped(self) -> bool {
        matches!(self, Self::Error | Self::ShuttingDown | Self::Shutdown)
    }

    /// Returns whether the node participates in the protocol.
    #[inline]
    pub fn is_active(self) -> bool {
        self < Self::Error
    }

    /// Returns whether the role is `Leader` or `Transferring`.
    #[inline]
    pub fn is_leader_like(self) -> bool {
        self <= Self::Transferring
    }
}

impl fmt::Display for Role {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let text = match self {
            Self::Leader => "leader",
            Self::Transferring => "transferring leader",
            Self::Candidate => "candidate",
            Self::Follower => "follower",
            Self::Error => "failed",
            Self::Uninitialized => "not started",
            Self::ShuttingDown => "shutting down",
            Self::Shutdown => "shut down",
        };
        f.write_str(text)
    }
}

/// A copy of a node's published state. It may lag the node by one event loop iteration.
#[non_exhaustive]
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct NodeStatus {
    /// The name of the group.
    pub group: GroupId,
    /// This node's peer ID.
    pub id: PeerId,
    /// The current role.
    pub role: Role,
    /// The current term.
    pub term: Term,
    /// The leader known to this node.
    pub leader: Option<PeerId>,
    /// The configuration in effect. In a joint configuration, these are the new members.
    pub conf: Configuration,
    /// The old members of a joint configuration, of whose voters the group also needs a majority.
    /// Empty unless a membership change is in progress.
    pub old_conf: Configuration,
    /// The history ID stored in the log, which distinguishes groups with the same name.
    pub history_id: HistoryId,
    /// The minimum election priority that a member currently needs to campaign, or -1 if the
    /// configuration has no priorities.
    pub target_priority: i32,
    /// The last log entry, which may not be durable yet.
    pub last_log: LogId,
    /// The commit index.
    pub committed: LogIndex,
    /// The applied index.
    pub applied: LogIndex,
    /// The last entry included in the newest snapshot. For a `StoredApp`, that is usually a
    /// checkpoint, which is not a backup.
    pub snapshot: LogId,
    /// The progress of the snapshot being saved or installed, if any.
    pub snapshot_progress: Option<SnapshotProgress>,
    /// The fatal error, if the role is [`Role::Error`].
    pub error: Option<Status>,
    /// Set if the state machine has halted. The node then applies no entries and serves no reads,
    /// but it continues to vote and to store entries.
    pub halted: Option<Halted>,
    /// Set while the disk is full; the message names the location that needs space. The node
    /// accepts no entries, and resumes automatically once there is space.
    pub disk_full: Option<Status>,
    /// Voters that lost their data directory and do not count toward the quorum until the leader
    /// readmits them. Set only on the leader. Wait until this list is empty before replacing the
    /// disk of another member.
    pub awaiting_readmission: Vec<PeerId>,
    /// Set after several election timeouts without a leader. The message lists each voter's
    /// response to this node's vote requests, and anything that prevents this node from
    /// campaigning. Also set if this node rejects the leader because their histories differ.
    pub no_leader: Option<Status>,
}

impl NodeStatus {
    /// Returns the status of a node that has not started.
    pub fn new(group: GroupId, id: PeerId) -> Self {
        Self {
            group,
            id,
            role: Role::Uninitialized,
            term: Term::ZERO,
            leader: None,
            conf: Configuration::default(),
            old_conf: Configuration::default(),
            history_id: HistoryId::UNKNOWN,
            target_priority: PeerId::PRIORITY_DISABLED,
            last_log: LogId::NONE,
            committed: LogIndex::ZERO,
            applied: LogIndex::ZERO,
            snapshot: LogId::NONE,
            snapshot_progress: None,
            error: None,
            halted: None,
            disk_full: None,
            awaiting_readmission: Vec::new(),
            no_leader: None,
        }
    }

    /// Returns whether the node considers itself the leader.
    #[inline]
    pub fn is_leader(&self) -> bool {
        self.leader.as_ref() == Some(&self.id)
    }

    /// Returns the voters and learners, followed by those that a change in progress removes.
    pub fn members(&self) -> impl Iterator<Item = &PeerId> {
        let is_leaving = |peer: &&PeerId| !self.conf.contains(peer) && !self.conf.is_learner(peer);
        let leaving = self.old_conf.peers().iter().chain(self.old_conf.learners());
        self.conf.peers().iter().chain(self.conf.learners()).chain(leaving.filter(is_leaving))
    }

    /// Returns whether the voters for which `counts` holds form a quorum. In a joint configuration,
    /// that takes a majority of both the new and the old voters.
    pub fn is_quorum(&self, counts: impl Fn(&PeerId) -> bool) -> bool {
        let has_majority = |conf: &Configuration| {
            conf.peers().iter().filter(|peer| counts(peer)).count() >= conf.quorum()
        };
        has_majority(&self.conf) && (self.old_conf.is_empty() || has_majority(&self.old_conf))
    }
}

/// Describes a state machine that failed to apply a committed entry.
///
/// The state machine applies no more entries until its node is restarted with a fixed binary. If
/// the leader runs the same binary and applied the entry without halting, the failure is specific
/// to this node, which can instead be restarted without its data for this group.
#[non_exhaustive]
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Halted {
    /// The index of the entry.
    pub index: LogIndex,
    /// Why the entry cannot be applied. The message also names the entry.
    pub reason: Status,
}

impl Halted {
    /// Creates the description of a halt at `index`.
    pub const fn new(index: LogIndex, reason: Status) -> Self {
        Self { index, reason }
    }
}

/// The progress of a snapshot that is being saved or installed.
#[non_exhaustive]
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct SnapshotProgress {
    /// `true` for a snapshot from the leader, `false` if this node is saving its own state.
    pub is_install: bool,
    /// The number of bytes written so far.
    pub bytes: u64,
}

impl SnapshotProgress {
    /// Returns the progress of a snapshot that has just started.
    pub const fn new(is_install: bool) -> Self {
        Self { is_install, bytes: 0 }
    }
}

/// Passed to the state machine when a follower starts or stops following a leader.
///
/// Corresponds to SOFAJRaft's `LeaderChangeContext`.
#[non_exhaustive]
#[derive(Clone, Debug, PartialEq, Eq)]
#[doc(alias = "LeaderChangeContext")]
pub struct LeaderChange {
    /// The leader that the node starts or stops following.
    pub leader: PeerId,
    /// The term of that leader.
    pub term: Term,
    /// The reason for the change.
    pub reason: Status,
}

impl LeaderChange {
    /// Creates a leader change.
    pub const fn new(leader: PeerId, term: Term, reason: Status) -> Self {
        Self { leader, term, reason }
    }
}
