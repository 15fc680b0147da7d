//! Merges the findings that have one cause, and describes that cause to an operator.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};
use std::fmt;

use jraft_core::members::Endpoint;
use jraft_core::status::{ProblemKind, Verdict};
use serde::Serialize;

use crate::error::list;
use crate::placement::Group;

/// The number of different details that a problem lists.
const MAX_DETAILS: usize = 3;

/// One cause of a verdict, with all machines and groups that have it.
///
/// `Display` prints the summary and the details. The texts may change in any release.
#[derive(Clone, Debug, Serialize)]
#[non_exhaustive]
pub struct Problem {
    /// The cause, for programs.
    pub kind: ProblemKind,
    /// The verdict that this problem causes on its own.
    pub severity: Verdict,
    /// The machines that have it. Empty if whole groups have it.
    pub machines: Vec<Endpoint>,
    /// The groups that have it. Empty if whole machines have it.
    pub groups: Vec<Group>,
    /// One clause that names the cause and what it affects.
    pub summary: String,
    /// Up to three different error messages or measurements.
    pub details: Vec<String>,
    /// What the operator should do, in whole sentences.
    pub advice: &'static str,
}

impl fmt::Display for Problem {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.summary)?;
        if !self.details.is_empty() {
            write!(f, ": {}", self.details.join("; "))?;
        }
        Ok(())
    }
}

/// What is wrong with one machine, one group, or one replica.
pub(super) struct Finding {
    pub(super) kind: ProblemKind,
    pub(super) severity: Verdict,
    pub(super) machine: Option<Endpoint>,
    pub(super) group: Option<Group>,
    /// May be empty.
    pub(super) detail: String,
}

impl Finding {
    pub(super) fn new(kind: ProblemKind, severity: Verdict, detail: impl Into<String>) -> Self {
        Self { kind, severity, machine: None, group: None, detail: detail.into() }
    }

    pub(super) fn of_machine(
        kind: ProblemKind,
        machine: &Endpoint,
        detail: impl Into<String>,
    ) -> Self {
        Self { machine: Some(machine.clone()), ..Self::new(kind, Verdict::AtRisk, detail) }
    }
}

/// Returns one problem for each cause, the most severe first.
pub(super) fn merge(findings: &[Finding]) -> Vec<Problem> {
    let mut by_cause = BTreeMap::<_, Vec<_>>::new();
    for finding in findings {
        by_cause.entry((finding.kind, finding.machine.is_some())).or_default().push(finding);
    }

    let is_quorum_lost = findings.iter().any(|finding| finding.kind == ProblemKind::NoLeader);
    let mut problems = Vec::new();
    for ((kind, _), findings) in by_cause {
        let machines = sorted_once(findings.iter().filter_map(|finding| finding.machine.clone()));
        let groups = sorted_once(findings.iter().filter_map(|finding| finding.group));
        problems.push(Problem {
            kind,
            severity: findings.iter().map(|finding| finding.severity).max().unwrap_or_default(),
            summary: summarize(kind, &machines, &groups),
            details: different_details(&findings),
            advice: advice(kind, is_quorum_lost),
            machines,
            groups,
        });
    }
    problems.sort_by_key(|problem| Reverse(problem.severity));
    problems
}

fn sorted_once<T: Ord>(items: impl Iterator<Item = T>) -> Vec<T> {
    items.collect::<BTreeSet<_>>().into_iter().collect()
}

/// Groups that have one cause differ only in numbers, such as those of their entries.
fn different_details(findings: &[&Finding]) -> Vec<String> {
    let mut patterns = BTreeSet::from([String::new()]);
    let mut details = Vec::new();
    for Finding { detail, group, .. } in findings {
        let pattern = detail.replace(|char: char| group.is_some() && char.is_ascii_digit(), "");
        if details.len() < MAX_DETAILS && patterns.insert(pattern) {
            details.push(detail.clone());
        }
    }
    details
}

fn summarize(kind: ProblemKind, machines: &[Endpoint], groups: &[Group]) -> String {
    let (is, has) = if machines.len() == 1 { ("is", "has") } else { ("are", "have") };
    let machines = list(machines);
    let groups = Group::abbreviate(groups);
    match kind {
        ProblemKind::SplitBrain => format!("two independent leaders in {groups}"),
        ProblemKind::Diverged => format!("the replicas of {groups} have diverged"),
        ProblemKind::NotCreated if groups.is_empty() => {
            "no machine that responds has a cluster".into()
        }
        ProblemKind::NotCreated => format!("the creation of {groups} is incomplete"),
        ProblemKind::Missing => format!("no data in {groups}"),
        ProblemKind::AddressChange => "the address change is incomplete".into(),
        ProblemKind::NoLeader => format!("no quorum in {groups}"),
        ProblemKind::NoProgress => format!("writes do not complete in {groups}"),
        ProblemKind::Halted if machines.is_empty() => {
            format!("the application has halted in {groups}")
        }
        ProblemKind::Halted => format!("{machines} {has} halted in {groups}"),
        ProblemKind::AppFailure => format!("the application has failed or is too slow in {groups}"),
        ProblemKind::Database => format!("a database needs attention in {groups}"),
        ProblemKind::Down => format!("{machines} {is} down"),
        ProblemKind::BrokenLink => format!("{machines} {has} a broken network link"),
        ProblemKind::Slow => format!("{machines} {is} slow"),
        ProblemKind::DiskStalled => format!("{machines} {has} a stalled disk"),
        ProblemKind::DiskUnwritable => format!("{machines} cannot write to disk"),
        ProblemKind::LowOnSpace => format!("{machines} {is} low on disk space"),
        ProblemKind::Blocked => format!("{machines} {is} blocked in {groups}"),
        ProblemKind::NotRunning if groups.is_empty() => format!("{machines} {is} starting"),
        ProblemKind::NotRunning => format!("{machines} {has} not started {groups}"),
        ProblemKind::NoData => format!("{machines} {has} no complete copy of {groups}"),
        ProblemKind::NoRoom => format!("no machine has room for another replica of {groups}"),
        ProblemKind::TooFewReplicas => format!("too few replicas of {groups}"),
        ProblemKind::QuorumInZone => format!("the loss of one zone would stop {groups}"),
        ProblemKind::CertificateExpires => {
            format!("{machines} {has} a certificate that must be renewed")
        }
        _ => format!("{machines} {is} not ready in {groups}"),
    }
}

const fn advice(kind: ProblemKind, is_quorum_lost: bool) -> &'static str {
    match kind {
        // Neither a drain nor a repair works without a quorum.
        ProblemKind::Down if is_quorum_lost => "Start it with its data, or check its network.",
        ProblemKind::NoData if is_quorum_lost => {
            "Keep it running. It is refilled once its groups have a quorum without it."
        }
        ProblemKind::SplitBrain => "Stop the clients, and see docs/tasks/group/split-brain.md.",
        ProblemKind::Diverged => "See docs/tasks/state-divergence.md.",
        ProblemKind::NotCreated => {
            "A new cluster needs `cluster init --shards N` or `cluster restore DIR`. If a restore \
             was interrupted, run it again."
        }
        ProblemKind::Missing => "Run `cluster restore DIR`, or `cluster recreate` to start empty.",
        ProblemKind::AddressChange => "See `cluster readdress --help`.",
        ProblemKind::NoLeader => {
            "Repair the machines that are named below. Only if they or their disks are lost for good, \
             see `cluster recover --help`."
        }
        ProblemKind::NoProgress => {
            "Repair the machines of these shards. `status --group N` shows each replica of shard N."
        }
        ProblemKind::Halted => {
            "Restart the machines with a fixed binary, one at a time. See \
             docs/tasks/halted-state-machines.md."
        }
        ProblemKind::AppFailure => "Fix the application. `can-restart` paces the rollout.",
        ProblemKind::Database => "See docs/tasks/sql.md.",
        ProblemKind::Down => {
            "Start it, or check its network. If it will not return, remove it with `cluster drain`."
        }
        ProblemKind::BrokenLink => "Check the firewall, the routes and DNS between these hosts.",
        ProblemKind::Slow => "Check its CPU limit, its load and its swapping.",
        ProblemKind::DiskStalled | ProblemKind::DiskUnwritable => {
            "Check its disk. If that has failed, start the machine with an empty one, or drain it."
        }
        ProblemKind::LowOnSpace => {
            "Delete data or enlarge the disk, until it has more than `min_free_disk_bytes` free. \
             Reads and deletions still work."
        }
        ProblemKind::Blocked => "Fix the cause. The machine keeps retrying.",
        ProblemKind::NoData => {
            "The leaders refill these replicas. Stop no other machine meanwhile."
        }
        ProblemKind::TooFewReplicas => {
            "Start more machines, unless replicas are moving, or this is for development."
        }
        ProblemKind::NoRoom => {
            "Add a machine, enlarge a disk, or delete data. `cluster drain --cancel` keeps a \
             draining machine."
        }
        ProblemKind::QuorumInZone => {
            "Run machines in at least three zones. The replicas then spread by themselves."
        }
        ProblemKind::CertificateExpires => "Replace the certificate file. No restart is needed.",
        _ => "This is normal after a restart. If it lasts, see the log of that machine.",
    }
}
