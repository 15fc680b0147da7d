//! The terms in which a group, a set of groups and a sharded cluster report their health.

use std::fmt;

use jraft_spi::Endpoint;
use serde::Serialize;

/// The health of a group or of a cluster. A worse verdict compares as greater.
///
/// `jraft-admin status` starts with it, and exits with 0 only for [`Healthy`](Self::Healthy).
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize)]
#[serde(rename_all = "snake_case")]
pub enum Verdict {
    /// Everything serves, and the next failure can be survived.
    #[default]
    Healthy,
    /// Everything serves, but something needs repair.
    AtRisk,
    /// Some calls cannot succeed.
    Unavailable,
    /// Replicas disagree, so some calls may return wrong results.
    Inconsistent,
}

impl Verdict {
    /// Returns the name that JSON and metrics use, such as `at_risk`.
    pub fn name(self) -> String {
        SerializedName(self).to_string()
    }
}

impl fmt::Display for Verdict {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(match self {
            Self::Healthy => "Healthy",
            Self::AtRisk => "At risk",
            Self::Unavailable => "Unavailable",
            Self::Inconsistent => "Inconsistent",
        })
    }
}

/// The cause of a problem. Unlike the text of a problem, this is meant for programs.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize)]
#[serde(rename_all = "snake_case")]
#[non_exhaustive]
pub enum ProblemKind {
    /// Two groups with one name accept writes independently.
    SplitBrain,
    /// The members of a group have different states.
    Diverged,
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
    /// A migration or a callback has failed, or is too slow.
    AppFailure,
    /// A database serves, but has a stale index or another problem.
    Database,
    /// A process does not respond.
    Down,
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
    /// A replica of a shard keeps failing to start, to move or to be deleted.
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
}

impl ProblemKind {
    /// Returns the name that JSON and metrics use, such as `no_leader`.
    pub fn name(self) -> String {
        SerializedName(self).to_string()
    }
}

/// Displays the name under which a unit variant is serialized.
struct SerializedName<T>(T);

impl<T: Serialize> fmt::Display for SerializedName<T> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.serialize(f)
    }
}

/// A problem of a group, or of one of its members.
#[derive(Clone, Debug, Serialize)]
pub struct Problem {
    /// The cause, for programs.
    pub kind: ProblemKind,
    /// The verdict that this problem causes on its own.
    pub severity: Verdict,
    /// The process that has the problem, unless the whole group has it.
    pub process: Option<Endpoint>,
    /// A description that is the same for all groups with this problem.
    pub cause: String,
    /// The particulars for this group. May be empty.
    pub detail: String,
}

impl Problem {
    pub(super) fn of_group(
        kind: ProblemKind,
        severity: Verdict,
        cause: &str,
        detail: &str,
    ) -> Self {
        Self { kind, severity, process: None, cause: cause.into(), detail: detail.into() }
    }

    /// `predicate` completes a sentence that starts with the address.
    pub(super) fn of_process(
        kind: ProblemKind,
        process: &Endpoint,
        predicate: &str,
        detail: &str,
    ) -> Self {
        let cause = format!("{process} {predicate}");
        Self {
            process: Some(process.clone()),
            ..Self::of_group(kind, Verdict::AtRisk, &cause, detail)
        }
    }
}
