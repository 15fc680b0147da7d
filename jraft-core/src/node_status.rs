//! What can be seen of a node from outside: plain data, copied from its published view.

use std::fmt;

use jraft_spi::{ClusterId, Configuration, GroupId, LogId, LogIndex, PeerId, Status, Term};

/// What a node is at the moment. The order is the reference's: leader-like first, active before `Error`.
#[non_exhaustive]
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Role {
    /// Leads its term.
    Leader,
    /// Leads, and hands leadership over.
    Transferring,
    /// Asks for votes.
    Candidate,
    /// Follows a leader, or waits for one.
    Follower,
    /// Failed for good; only a restart helps.
    Error,
    /// Not started.
    Uninitialized,
    /// Going down.
    Shutting,
    /// Down.
    Shutdown,
}

impl Role {
    /// Whether the node takes part in the protocol.
    pub fn is_active(self) -> bool {
        self < Self::Error
    }

    /// Whether the node leads, handing over or not.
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
            Self::Shutting => "shutting down",
            Self::Shutdown => "shut down",
        };
        f.write_str(text)
    }
}

/// A copy of a node's published view; may lag the node by one step.
#[non_exhaustive]
#[derive(Clone, Debug, PartialEq)]
pub struct NodeStatus {
    /// The group.
    pub group: GroupId,
    /// This node.
    pub id: PeerId,
    /// What it is.
    pub role: Role,
    /// Its term.
    pub term: Term,
    /// The leader it knows.
    pub leader: Option<PeerId>,
    /// The configuration in force.
    pub conf: Configuration,
    /// Which group this is, as its log says: others may have the same name.
    pub cluster_id: ClusterId,
    /// Members of this priority or a higher one stand for election at the moment; -1 if the configuration has no priorities.
    pub target_priority: i32,
    /// The last entry of its log, durable or not.
    pub last_log: LogId,
    /// The last entry that it knows to be committed.
    pub committed: LogIndex,
    /// The last entry that its state machine has applied.
    pub applied: LogIndex,
    /// The last entry of its newest snapshot.
    pub snapshot: LogId,
    /// The snapshot that is under way.
    pub snapshot_progress: Option<SnapshotProgress>,
    /// Why it failed, in the role `Error`.
    pub error: Option<Status>,
    /// Set while its state machine is halted: it applies nothing and answers no reads, but stores entries and votes.
    pub halted: Option<Halted>,
    /// Set while its disk is full: it takes no entries, says here where room is needed, and goes on by itself.
    pub disk_full: Option<Status>,
    /// Leaders: voters that lost their data directory, and do not count until the leader has restored them. Wait until there is none before
    /// you take the next disk away.
    pub restoring: Vec<PeerId>,
    /// Set when there has been no leader for some election timeouts: what each voter answered, and what hinders this node.
    pub no_leader: Option<Status>,
}

impl NodeStatus {
    /// The view of a node that has not started.
    pub fn new(group: GroupId, id: PeerId) -> Self {
        Self {
            group,
            id,
            role: Role::Uninitialized,
            term: Term::ZERO,
            leader: None,
            conf: Configuration::default(),
            cluster_id: ClusterId::UNKNOWN,
            target_priority: PeerId::PRIORITY_DISABLED,
            last_log: LogId::NONE,
            committed: LogIndex::ZERO,
            applied: LogIndex::ZERO,
            snapshot: LogId::NONE,
            snapshot_progress: None,
            error: None,
            halted: None,
            disk_full: None,
            restoring: Vec::new(),
            no_leader: None,
        }
    }
}

/// A state machine that cannot apply a committed entry.
///
/// It applies nothing more until its node is restarted, either with a fixed binary or, if the
/// leader runs the same binary, has applied the entry and has not halted, with an empty data
/// directory.
#[non_exhaustive]
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Halted {
    /// The entry.
    pub at: LogIndex,
    /// Why it cannot be applied. The message also names the entry and the ways to recover.
    pub why: Status,
}

impl Halted {
    /// A halt at this entry.
    pub const fn new(at: LogIndex, why: Status) -> Self {
        Self { at, why }
    }
}

/// How far a snapshot is.
#[non_exhaustive]
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct SnapshotProgress {
    /// Whether the snapshot comes from the leader. Otherwise this node saves its own state.
    pub installs: bool,
    /// Bytes that were written so far.
    pub bytes: u64,
}

impl SnapshotProgress {
    /// A snapshot of which nothing is written yet.
    pub const fn new(installs: bool) -> Self {
        Self { installs, bytes: 0 }
    }
}

/// Told to the state machine when a follower gains or loses a leader.
#[non_exhaustive]
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct LeaderChange {
    /// The leader gained or lost.
    pub leader: PeerId,
    /// The term.
    pub term: Term,
    /// Why.
    pub why: Status,
}

impl LeaderChange {
    /// A change.
    pub const fn new(leader: PeerId, term: Term, why: Status) -> Self {
        Self { leader, term, why }
    }
}
