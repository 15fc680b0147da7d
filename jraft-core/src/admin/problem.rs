//! The terms in which a group, a set of groups and a sharded cluster report their health.

use std::fmt;
use std::time::Duration;

use jraft_spi::Endpoint;
use serde::Serialize;

use crate::service::admin::reports::ProcessReport;

/// How long a disk write may take until the disk counts as stalled.
pub const DISK_STALL_LIMIT: Duration = Duration::from_secs(5);
/// A certificate that expires sooner is a problem, in the last eighth of its lifetime.
const MIN_CERTIFICATE_TIME: Duration = Duration::from_secs(6 * 3600);
/// A certificate that expires sooner causes a warning, in the last quarter of its lifetime.
const CERTIFICATE_WARNING_TIME: Duration = Duration::from_secs(21 * 86_400);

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

impl ProcessReport {
    /// Returns a problem if the disk of the process at `address` has stalled.
    pub fn disk_problem(&self, address: &Endpoint) -> Option<Problem> {
        (self.disk_stall >= DISK_STALL_LIMIT).then(|| {
            let detail =
                format!("a disk write has been pending for {}", format_duration(self.disk_stall));
            Problem::of_process(ProblemKind::DiskStalled, address, "has a stalled disk", &detail)
        })
    }

    /// Returns a problem if the certificate of the process at `address` is about to expire.
    pub fn certificate_problem(&self, address: &Endpoint) -> Option<Problem> {
        let remaining = self.certificate_valid_for.filter(|time| *time < self.problem_time())?;
        let kind = ProblemKind::CertificateExpires;
        Some(Problem::of_process(
            kind,
            address,
            "needs a new certificate",
            &describe_expiry(remaining),
        ))
    }

    /// Returns a warning if the certificate should be renewed, but is not a problem yet.
    pub fn certificate_warning(&self) -> Option<String> {
        let remaining = self.certificate_valid_for?;
        let is_due = (self.problem_time()..self.warning_time()).contains(&remaining);
        is_due.then(|| describe_expiry(remaining))
    }

    fn problem_time(&self) -> Duration {
        MIN_CERTIFICATE_TIME.min(self.certificate_lifetime.unwrap_or(Duration::MAX) / 8)
    }

    /// Tools such as cert-manager renew a certificate once a third of its lifetime remains, so
    /// less than a quarter means that a renewal is overdue.
    fn warning_time(&self) -> Duration {
        CERTIFICATE_WARNING_TIME.min(self.certificate_lifetime.unwrap_or(Duration::MAX) / 4)
    }
}

fn describe_expiry(remaining: Duration) -> String {
    if remaining.is_zero() {
        return "the TLS certificate has expired".to_owned();
    }
    format!("the TLS certificate expires in {}", format_duration(remaining))
}

/// Formats a duration in a single unit: `350 µs`, `4.1 ms`, `41 ms`, `12 s`, `4 minutes`.
pub fn format_duration(duration: Duration) -> String {
    match (duration.as_secs(), duration.as_micros()) {
        (_, 0) => "0 ms".to_owned(),
        (_, micros @ ..1000) => format!("{micros} µs"),
        (_, micros @ ..10_000) => format!("{:.1} ms", micros as f64 / 1000.0),
        (..10, _) => format!("{} ms", duration.as_millis()),
        (seconds @ ..120, _) => format!("{seconds} s"),
        (seconds @ ..7200, _) => format!("{} minutes", seconds / 60),
        (seconds @ ..172_800, _) => format!("{} hours", seconds / 3600),
        (seconds, _) => format!("{} days", seconds / 86_400),
    }
}

/// Like [`format_duration`], but in whole seconds or a larger unit.
pub fn format_seconds(duration: Duration) -> String {
    match duration.as_secs() {
        seconds @ ..10 => format!("{seconds} s"),
        _ => format_duration(duration),
    }
}

/// Formats a size with a binary unit, such as `1.5 GiB`.
pub fn format_bytes(bytes: u64) -> String {
    const UNITS: [&str; 7] = ["B", "KiB", "MiB", "GiB", "TiB", "PiB", "EiB"];
    let power = bytes.max(1).ilog(1024);
    let value = bytes as f64 / 1024_u64.pow(power) as f64;
    let decimals = usize::from(power > 0 && value < 10.0);
    format!("{value:.decimals$} {}", UNITS[power as usize])
}

#[cfg(all(test, not(feature = "shuttle")))]
mod tests {
    use super::*;

    /// Returns whether a certificate causes a warning, and whether it is a problem.
    fn assess(remaining_mins: u64, lifetime_mins: Option<u64>) -> (bool, bool) {
        let report = ProcessReport {
            certificate_valid_for: Some(Duration::from_mins(remaining_mins)),
            certificate_lifetime: lifetime_mins.map(Duration::from_mins),
            ..ProcessReport::default()
        };
        let problem = report.certificate_problem(&Endpoint::new("a", 1));
        (report.certificate_warning().is_some(), problem.is_some())
    }

    #[test]
    fn short_lived_certificate_is_reported_only_if_its_renewal_is_overdue() {
        assert_eq!(assess(20, Some(60)), (false, false));
        assert_eq!(assess(10, Some(60)), (true, false));
        assert_eq!(assess(5, Some(60)), (false, true));
        assert_eq!(assess(0, Some(60)), (false, true));
    }

    #[test]
    fn certificate_with_long_or_unknown_lifetime_has_fixed_limits() {
        const DAY_MINS: u64 = 24 * 60;
        for lifetime_mins in [Some(365 * DAY_MINS), None] {
            assert_eq!(assess(22 * DAY_MINS, lifetime_mins), (false, false));
            assert_eq!(assess(20 * DAY_MINS, lifetime_mins), (true, false));
            assert_eq!(assess(5 * 60, lifetime_mins), (false, true));
        }
    }
}
