//! The kinds of problems, and the fault with which a node reports one.

use std::fmt;

use serde::de::value::{Error, U32Deserializer};
use serde::{Deserialize, Serialize};

/// Something that a node has found wrong with itself or with its group.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Fault {
    /// The cause, for programs.
    pub kind: ProblemKind,
    /// The error or the measurement, for people. The text may change in any release.
    pub detail: String,
    /// Whether commands cannot succeed while this node leads.
    pub blocks_commands: bool,
}

impl Fault {
    /// Creates a fault with which commands can still succeed.
    pub fn new(kind: ProblemKind, detail: impl Into<String>) -> Self {
        Self { kind, detail: detail.into(), blocks_commands: false }
    }

    /// Creates a fault that [blocks commands](Self::blocks_commands).
    pub fn blocking(kind: ProblemKind, detail: impl Into<String>) -> Self {
        Self { blocks_commands: true, ..Self::new(kind, detail) }
    }
}

/// Prints the detail.
impl fmt::Display for Fault {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.detail)
    }
}

/// The cause of a problem. Unlike the text of a problem, this is meant for programs.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
#[non_exhaustive]
pub enum ProblemKind {
    /// Two groups with one name accept writes independently.
    SplitBrain,
    /// The members of a group have different states.
    Diverged,
    /// Members have returned different replies to the same command.
    RepliesDiffer,
    /// A cluster or a shard has not been created or restored completely.
    NotCreated,
    /// No copy of a shard has survived.
    Missing,
    /// The machines of a cluster are moving to other addresses.
    AddressChange,
    /// A group has no leader.
    NoLeader,
    /// A group has a leader, but does not complete writes.
    NoProgress,
    /// A state machine has halted at an entry that it cannot apply.
    Halted,
    /// A member has halted because its state differs from the group's, and waits for its repair.
    AwaitsRepair,
    /// A member has been repaired since its start, and the cause may remain. This is a warning.
    Repaired,
    /// The states of the members cannot be compared. This is a warning.
    NotComparable,
    /// A migration of a `StoredApp` has failed.
    MigrationFailed,
    /// `on_time` or `wake_at` has failed, or a call of the application has run for 5 s.
    AppFailure,
    /// Commands were rejected within the last 10 s, because they would have waited too long.
    Overloaded,
    /// Saving a snapshot makes no progress, or the state cannot be encoded.
    SaveStalled,
    /// A database serves, but has a stale index or another problem.
    Database,
    /// A process does not respond.
    Down,
    /// A process runs, but it and the observer do not accept each other's credentials.
    AccessDenied,
    /// A node has stopped after an error, and its process must be restarted.
    Failed,
    /// A process responds to the observer, but another one cannot reach it.
    BrokenLink,
    /// A process often does not get to run.
    Slow,
    /// A disk write does not complete.
    DiskStalled,
    /// A disk is full, or rejects writes for another reason.
    DiskUnwritable,
    /// A disk has less free space than the option `min_free_disk_bytes`.
    LowOnSpace,
    /// A replica keeps failing to start, to move, to be deleted or to write to its database.
    Blocked,
    /// A process does not run one of its groups.
    NotRunning,
    /// A member has lost its data, or has discarded it for a newer copy, and is not repaired yet.
    NoData,
    /// A member lags, or fails another check.
    NotReady,
    /// A shard has fewer replicas than the cluster's setting.
    TooFewReplicas,
    /// A shard needs another replica, and no machine has the disk space for it.
    NoRoom,
    /// A shard would lose its quorum with one zone.
    QuorumInZone,
    /// A TLS certificate expires within six hours, and within an eighth of its lifetime.
    CertificateExpires,
    /// A process would refuse new connections of another one, whose secret it lacks.
    SecretConflict,
    /// A kind that this version of the library does not know, reported by a newer node.
    #[serde(other)]
    Unknown,
}

impl ProblemKind {
    /// Returns all kinds that this version of the library reports.
    pub fn all() -> impl Iterator<Item = Self> {
        let kind_at = |position| Self::deserialize(U32Deserializer::<Error>::new(position)).ok();
        (0..).map_while(kind_at).take_while(|kind| *kind != Self::Unknown)
    }

    /// Returns the name that JSON and metrics use, such as `no_leader`.
    pub fn name(self) -> String {
        fmt::from_fn(|f| self.serialize(f)).to_string()
    }
}
