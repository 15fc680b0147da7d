//! What a process reports besides its nodes, and the problems that follow from it.

use std::time::Duration;

use jraft_spi::Endpoint;
use serde::{Deserialize, Serialize};

use super::format::format_duration;
use super::problem::{Problem, ProblemKind};

/// How long a disk write may take until the disk counts as stalled.
pub const DISK_STALL_LIMIT: Duration = Duration::from_secs(5);
/// A certificate that expires sooner is a problem, in the last eighth of its lifetime.
const MIN_CERTIFICATE_TIME: Duration = Duration::from_secs(6 * 3600);
/// A certificate that expires sooner causes a warning, in the last quarter of its lifetime.
const CERTIFICATE_WARNING_TIME: Duration = Duration::from_secs(21 * 86_400);

/// What the nodes of a process have in common.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct ProcessReport {
    /// Whether the process is a machine of a sharded cluster.
    pub is_machine: bool,
    /// The time until its TLS certificate expires, if it has one.
    pub certificate_valid_for: Option<Duration>,
    /// For how long that certificate was issued. 00c3e06d does not send this.
    #[serde(default)]
    pub certificate_lifetime: Option<Duration>,
    /// The age of its oldest incomplete disk write.
    pub disk_stall: Duration,
    /// Whom it lets in from other hosts without a role. 00c3e06d does not send this.
    #[serde(default)]
    pub openness: Option<Openness>,
    /// The public names of the secrets that it trusts. The first one signs. 00c3e06d does not send
    /// this.
    #[serde(default)]
    pub secret_ids: Vec<String>,
}

/// A choice by which a port that other hosts can reach admits more than the listed roles.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Openness {
    /// The port has no TLS.
    Insecure,
    /// The port also accepts plaintext.
    AcceptsPlaintext,
    /// Every certificate of the CA is that of a member.
    TrustsEveryCertificate,
}

impl Openness {
    /// Describes the choice and its consequence, for the status and the log.
    pub const fn description(self) -> &'static str {
        match self {
            Self::Insecure => "runs with `insecure`, so a port without TLS is open to anyone",
            Self::AcceptsPlaintext => "still accepts plaintext, so anyone has full access",
            Self::TrustsEveryCertificate => "gives every certificate of its CA full access",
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
