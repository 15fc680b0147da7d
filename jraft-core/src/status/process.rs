//! What a process reports besides its nodes, and the health of that process.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use jraft_consensus::{Check, NodeReport};
use jraft_spi::advice::Advice;
use jraft_spi::{Endpoint, GroupId, ProblemKind};
use serde::{Deserialize, Serialize};

use super::format::{count_of, format_duration};
use super::group::{GroupHealth, MemberHealth, Membership};
use super::inventory::{Inventory, NodeReportExt};
use super::problem::Finding;

/// Describes an overload, in the log and in the status.
pub(crate) const OVERLOAD: &str =
    "overloaded within the last 10 s: commands are rejected, because they would wait too long";
/// How long a disk write may take until the disk counts as stalled.
pub const DISK_STALL_LIMIT: Duration = Duration::from_secs(5);
/// A certificate that expires sooner is a problem, in the last eighth of its lifetime.
const MIN_CERTIFICATE_TIME: Duration = Duration::from_secs(6 * 3600);
/// A certificate that expires sooner causes a warning, in the last quarter of its lifetime.
const CERTIFICATE_WARNING_TIME: Duration = Duration::from_secs(21 * 86_400);

/// The health of one process.
#[derive(Clone, Debug, Serialize)]
#[non_exhaustive]
pub struct ProcessHealth {
    /// Its Raft address.
    pub address: Endpoint,
    /// Whether it has responded, possibly with an error.
    pub reachable: bool,
    /// The number of groups of which it is a member.
    pub groups: usize,
    /// The number of groups that it leads.
    pub leaders: usize,
    /// The number of groups in which it is an unhealthy member.
    pub unhealthy: usize,
    /// The number of groups that it still runs, although it was removed from them.
    pub removed: usize,
    /// The groups that cannot serve without it.
    pub needed_by: Vec<GroupId>,
    /// The highest application version of its nodes.
    pub app_version: Option<u32>,
    /// The database library of one of its nodes, such as `SQLite 3.51.1`.
    pub database_engine: Option<String>,
    /// Its share of [`Overview::warnings`](super::Overview::warnings).
    pub warnings: BTreeSet<String>,
}

impl ProcessHealth {
    fn add_member(&mut self, member: &MemberHealth, group: &GroupHealth) {
        let is_member = !matches!(member.kind, Membership::NonMember | Membership::Removed);
        self.groups += usize::from(is_member);
        self.leaders += usize::from(group.leader.as_ref() == Some(&member.peer));
        self.unhealthy += usize::from(member.unhealthy);
        self.removed += usize::from(member.kind == Membership::Removed);
        if group.critical_voters.contains(&member.peer) {
            self.needed_by.push(group.group.clone());
        }
        self.app_version = self.app_version.max(member.app_version);
        if self.database_engine.is_none() {
            self.database_engine.clone_from(&member.database_engine);
        }
    }
}

/// A cluster adds and removes replicas by itself, so nodes outside their groups are normal there.
pub(super) fn assess_processes(
    inventory: &Inventory,
    groups: &[GroupHealth],
    is_cluster: bool,
) -> Vec<ProcessHealth> {
    let mut processes = BTreeMap::new();
    for (address, listing) in &inventory.processes {
        let report = inventory.process_reports.get(address);
        let mut nodes = inventory.groups.values().flat_map(|group| group.nodes_at(address));
        let mut warnings =
            BTreeSet::from_iter(report.into_iter().flat_map(ProcessReport::warnings));
        warnings.extend(nodes.clone().find_map(NodeReport::clock_warning));
        warnings.extend(nodes.clone().find_map(|node| node.membership_warning.clone()));
        for kind in [ProblemKind::Repaired, ProblemKind::NotComparable] {
            warnings.extend(warning_of_groups(nodes.clone(), kind));
        }
        warnings.extend(nodes.find_map(old_build_warning));
        let process = ProcessHealth {
            address: address.clone(),
            reachable: listing.is_reachable(),
            groups: 0,
            leaders: 0,
            unhealthy: 0,
            removed: 0,
            needed_by: Vec::new(),
            app_version: None,
            database_engine: None,
            warnings,
        };
        processes.insert(address, process);
    }

    for group in groups {
        for member in &group.members {
            let Some(process) = processes.get_mut(member.peer.endpoint()) else { continue };
            process.add_member(member, group);
            if member.kind == Membership::NonMember && !member.unhealthy && !is_cluster {
                let node = &inventory.groups[&group.group].nodes[&member.peer];
                process.warnings.extend(node.failed_checks.get(&Check::Member).cloned());
            }
        }
    }

    for process in processes.values_mut().filter(|process| process.removed > 0 && !is_cluster) {
        let groups = count_of(process.removed, "group");
        process
            .warnings
            .insert(format!("was removed from {groups}: destroy those on this process"));
    }
    processes.into_values().collect()
}

/// Describes the first fault of `kind` among the `nodes` of a process, and counts the others.
fn warning_of_groups<'a>(
    nodes: impl Iterator<Item = &'a NodeReport>,
    kind: ProblemKind,
) -> Option<String> {
    let mut faults =
        nodes.filter_map(|node| Some((&node.status.group, node.faults_of(kind).next()?)));
    let (group, fault) = faults.next()?;
    let others = match faults.count() {
        0 => String::new(),
        count => format!(" and {count} more"),
    };
    Some(format!("in group {group}{others}, {fault}. See {}", Advice::of(kind).page))
}

/// A node with protocol version 1 sends its faults only as text.
fn old_build_warning(node: &NodeReport) -> Option<String> {
    const WARNING: &str = "runs an older jraft, so its divergences and application failures show \
                           only in its log and in its own `jraft-admin`";
    (node.protocol_version == 1 && !node.is_sofajraft()).then(|| WARNING.to_owned())
}

/// What the nodes of a process have in common.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct ProcessReport {
    /// Whether the process is a machine of a sharded cluster.
    pub is_machine: bool,
    /// Whether the program has recently rejected a request because of an overload.
    pub is_overloaded: bool,
    /// The time until its TLS certificate expires, if it has one.
    pub certificate_valid_for: Option<Duration>,
    /// For how long that certificate was issued.
    pub certificate_lifetime: Option<Duration>,
    /// The age of its oldest incomplete disk write.
    pub disk_stall: Duration,
    /// How long its last slow fsync took, if many recent ones were slow.
    pub slow_fsync: Option<Duration>,
    /// Whom it lets in from other hosts without a role.
    pub openness: Option<Openness>,
    /// The public names of the secrets that it trusts. The first one signs.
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
    /// Returns a finding if the disk of the process at `address` has stalled.
    pub fn disk_problem(&self, address: &Endpoint) -> Option<Finding> {
        (self.disk_stall >= DISK_STALL_LIMIT).then(|| {
            let time = format_duration(self.disk_stall);
            Finding::of_process(ProblemKind::DiskStalled, address)
                .detail(format_args!("a disk write has been pending for {time}"))
        })
    }

    pub(super) fn overload_problem(&self, address: &Endpoint) -> Option<Finding> {
        let finding = || Finding::of_process(ProblemKind::Overloaded, address).detail(OVERLOAD);
        self.is_overloaded.then(finding)
    }

    /// Returns a finding if the certificate of the process at `address` is about to expire.
    pub fn certificate_problem(&self, address: &Endpoint) -> Option<Finding> {
        let remaining = self.certificate_valid_for.filter(|time| *time < self.problem_time())?;
        let finding = Finding::of_process(ProblemKind::CertificateExpires, address);
        Some(finding.detail(describe_expiry(remaining)))
    }

    /// Returns what an operator should know about the disk and the TLS of the process.
    pub fn warnings(&self) -> impl Iterator<Item = String> {
        let slow_disk = self.slow_fsync.map(|time| {
            format!(
                "has a slow disk: an fsync takes {}. See docs/tasks/disk.md#a-slow-or-stalled-disk",
                format_duration(time)
            )
        });
        let openness = self.openness.map(|openness| openness.description().to_owned());
        let rotation = (self.secret_ids.len() > 1).then(|| {
            let ids = self.secret_ids.join(", then ");
            format!("has not completed the rotation of the secret: it trusts {ids}")
        });
        [slow_disk, openness, self.certificate_warning(), rotation].into_iter().flatten()
    }

    /// Returns a warning if the certificate should be renewed, but is not a problem yet.
    fn certificate_warning(&self) -> Option<String> {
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
