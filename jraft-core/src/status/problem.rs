//! Merges the findings that have one cause into a problem, and describes it to an operator.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};
use std::fmt;

use jraft_spi::advice::Advice;
use jraft_spi::{Endpoint, GroupId, ProblemKind};
use serde::Serialize;

use super::format::list;

/// The number of details that a problem lists: one for each member of a large group.
const MAX_DETAILS: usize = 5;
/// The number of processes or groups that one detail names. Thousands of groups can share it.
const MAX_NAMED_SOURCES: usize = 2;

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
        fmt::from_fn(|f| self.serialize(f)).to_string()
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

/// What is wrong with one process, one group, or one member.
#[derive(Clone, Debug, Serialize)]
#[non_exhaustive]
pub struct Finding {
    /// The cause, for programs.
    pub kind: ProblemKind,
    /// The verdict that this finding causes on its own.
    pub severity: Verdict,
    /// The process that has it, unless the whole group has it.
    pub process: Option<Endpoint>,
    /// The group that has it, unless the whole process has it.
    pub group: Option<GroupId>,
    /// The error messages or measurements, if there are any.
    pub details: Vec<String>,
}

impl Finding {
    /// Creates a finding without a process, a group and details.
    pub const fn new(kind: ProblemKind, severity: Verdict) -> Self {
        Self { kind, severity, process: None, group: None, details: Vec::new() }
    }

    /// Creates a finding that puts the groups of `process` [at risk](Verdict::AtRisk).
    pub fn of_process(kind: ProblemKind, process: &Endpoint) -> Self {
        Self { process: Some(process.clone()), ..Self::new(kind, Verdict::AtRisk) }
    }

    /// Adds an error message or a measurement.
    #[must_use]
    pub fn detail(self, detail: impl ToString) -> Self {
        self.details([detail])
    }

    /// Adds several error messages or measurements.
    #[must_use]
    pub fn details(mut self, details: impl IntoIterator<Item = impl ToString>) -> Self {
        for detail in details {
            self.details.extend(detail.to_string().lines().map(str::to_owned));
        }
        self
    }
}

/// One cause of a verdict, with all processes and groups that have it.
///
/// `Display` prints the summary and the details. The texts may change in any release.
#[derive(Clone, Debug, Serialize)]
#[non_exhaustive]
pub struct Problem {
    /// The cause, for programs.
    pub kind: ProblemKind,
    /// The verdict that this problem causes on its own.
    pub severity: Verdict,
    /// The processes that have it. Empty if whole groups have it.
    pub processes: Vec<Endpoint>,
    /// The groups that have it. Empty if whole processes have it.
    pub groups: Vec<GroupId>,
    /// One clause that names the cause and what it affects.
    pub summary: String,
    /// Up to five different error messages or measurements.
    pub details: Vec<String>,
    /// What the operator should do, in whole sentences.
    pub advice: &'static str,
    /// The page of the manual that has the procedure, as a path in the repository.
    pub page: &'static str,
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

/// How a deployment calls its groups, and which advice applies to it.
#[derive(Clone, Copy)]
#[expect(missing_debug_implementations, reason = "it has a closure")]
pub struct Wording<'a> {
    /// Labels some groups, as in `shards 0-3`.
    pub label: &'a dyn Fn(&[GroupId]) -> String,
    /// Whether a sharded cluster manages the members.
    pub is_cluster: bool,
}

impl Wording<'_> {
    /// Returns one problem for each cause, the most severe first.
    pub(super) fn merge(self, findings: &[Finding]) -> Vec<Problem> {
        let mut by_cause = BTreeMap::<_, Vec<_>>::new();
        for finding in findings {
            by_cause.entry((finding.kind, finding.process.is_some())).or_default().push(finding);
        }

        let is_outage = |kind| matches!(kind, ProblemKind::NoLeader | ProblemKind::NoProgress);
        let lacks_quorum = findings.iter().any(|finding| is_outage(finding.kind));
        let mut problems = Vec::new();
        for ((kind, _), findings) in by_cause {
            let processes =
                sorted_once(findings.iter().filter_map(|finding| finding.process.clone()));
            let groups = sorted_once(findings.iter().filter_map(|finding| finding.group.clone()));
            let row = Advice::of(kind);
            let advice = (row.without_quorum.filter(|_| lacks_quorum))
                .or_else(|| row.in_cluster.filter(|_| self.is_cluster));
            problems.push(Problem {
                kind,
                severity: findings.iter().map(|finding| finding.severity).max().unwrap_or_default(),
                summary: self.summarize(kind, &processes, &groups),
                details: self.details(&findings),
                advice: advice.unwrap_or(row.action),
                page: row.page,
                processes,
                groups,
            });
        }
        problems.sort_by_key(|problem| Reverse(problem.severity));
        problems
    }

    /// Returns the details of the first group of each process, because the others mostly differ in
    /// numbers. A detail that only some of the processes or groups have starts with their names.
    fn details(self, findings: &[&Finding]) -> Vec<String> {
        let mut first_groups = BTreeMap::new();
        let mut lines: Vec<(&String, BTreeSet<String>)> = Vec::new();
        let mut all_sources = BTreeSet::new();
        for Finding { process, group, details, .. } in findings {
            let source = match process {
                Some(process) => process.to_string(),
                None => (self.label)(group.as_slice()),
            };
            all_sources.insert(source.clone());
            if details.is_empty() || first_groups.entry(source.clone()).or_insert(group) != &group {
                continue;
            }
            for detail in details {
                match lines.iter().position(|(listed, _)| *listed == detail) {
                    Some(position) => drop(lines[position].1.insert(source.clone())),
                    None if lines.len() < MAX_DETAILS => {
                        lines.push((detail, [source.clone()].into()))
                    }
                    None => {}
                }
            }
        }
        let describe = |(detail, sources): (&String, BTreeSet<String>)| {
            let named = list(sources.iter().take(MAX_NAMED_SOURCES));
            match sources.len().saturating_sub(MAX_NAMED_SOURCES) {
                _ if sources == all_sources => detail.clone(),
                0 => format!("{named}: {detail}"),
                more => format!("{named} and {more} more: {detail}"),
            }
        };
        lines.into_iter().map(describe).collect()
    }

    fn summarize(self, kind: ProblemKind, processes: &[Endpoint], groups: &[GroupId]) -> String {
        let (is, has) = if processes.len() == 1 { ("is", "has") } else { ("are", "have") };
        let who = list(processes);
        let groups = (self.label)(groups);
        match kind {
            ProblemKind::SplitBrain => format!("two independent leaders in {groups}"),
            ProblemKind::Diverged => format!("the replicas of {groups} have diverged"),
            ProblemKind::RepliesDiffer => format!("the replicas of {groups} reply differently"),
            ProblemKind::AwaitsRepair => {
                format!("{who} {has} diverged in {groups}, and {is} out of service")
            }
            ProblemKind::NotCreated if groups.is_empty() => {
                "no machine that responds has a cluster".into()
            }
            ProblemKind::NotCreated => format!("the creation of {groups} is incomplete"),
            ProblemKind::Missing => format!("no data in {groups}"),
            ProblemKind::AddressChange => "the address change is incomplete".into(),
            ProblemKind::NoLeader => format!("no leader in {groups}"),
            ProblemKind::NoProgress => format!("writes do not complete in {groups}"),
            ProblemKind::Halted if who.is_empty() => {
                format!("the application has halted in {groups}")
            }
            ProblemKind::Halted => format!("{who} {has} halted in {groups}"),
            ProblemKind::MigrationFailed => format!("a migration has failed in {groups}"),
            ProblemKind::AppFailure => {
                format!("a call has failed or is still running in {groups}")
            }
            ProblemKind::Overloaded if who.is_empty() => format!("an overload of {groups}"),
            ProblemKind::Overloaded => format!("{who} {is} overloaded"),
            ProblemKind::SaveStalled => format!("{who} cannot finish a snapshot of {groups}"),
            ProblemKind::Database => format!("a database of {groups} needs attention on {who}"),
            ProblemKind::Down => format!("{who} {is} down"),
            ProblemKind::AccessDenied if who.is_empty() => format!("no access to {groups}"),
            ProblemKind::AccessDenied => format!("{who} {is} up, but the credentials do not match"),
            ProblemKind::Failed => format!("{who} {has} failed in {groups}"),
            ProblemKind::BrokenLink => format!("{who} {has} a broken network link"),
            ProblemKind::Slow => format!("{who} {is} slow"),
            ProblemKind::DiskStalled => format!("{who} {has} a stalled disk"),
            ProblemKind::DiskUnwritable => format!("{who} cannot write to disk"),
            ProblemKind::LowOnSpace => format!("{who} {is} low on disk space"),
            ProblemKind::Blocked => format!("{who} {is} blocked in {groups}"),
            ProblemKind::NotRunning if groups.is_empty() => format!("{who} {has} started no group"),
            ProblemKind::NotRunning => format!("{who} {has} not started {groups}"),
            ProblemKind::NoData => format!("{who} {has} no complete copy of {groups}"),
            ProblemKind::NotReady => format!("{who} {is} not ready in {groups}"),
            ProblemKind::NoRoom => format!("no machine has room for another replica of {groups}"),
            ProblemKind::TooFewReplicas => format!("too few replicas of {groups}"),
            ProblemKind::QuorumInZone => format!("the loss of one zone would stop {groups}"),
            ProblemKind::CertificateExpires => {
                format!("{who} {has} a certificate that must be renewed")
            }
            ProblemKind::SecretConflict => format!("{who} {has} missed a new secret"),
            _ => format!("{who} {has} a problem in {groups}"),
        }
    }
}

/// Labels groups that have no other name than their ID.
pub(super) fn label_by_name(groups: &[GroupId]) -> String {
    match groups {
        [] => String::new(),
        [only] => format!("group {only}"),
        [_, _] | [_, _, _] => format!("groups {}", list(groups)),
        [first, ..] => format!("{} groups, such as {first}", groups.len()),
    }
}

fn sorted_once<T: Ord>(items: impl Iterator<Item = T>) -> Vec<T> {
    items.collect::<BTreeSet<_>>().into_iter().collect()
}
