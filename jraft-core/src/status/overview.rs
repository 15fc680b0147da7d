//! Combines the health of all groups and processes into the one result that every display shows.

use std::cmp::Reverse;
use std::collections::BTreeMap;

use jraft_spi::{Endpoint, GroupId, ProblemKind};
use serde::Serialize;

use super::format::list;
use super::group::{GroupHealth, assess_group, describe_tolerance};
use super::inventory::Inventory;
use super::load::{Load, total_load};
use super::problem::{Finding, Problem, Verdict, Wording, label_by_name};
use super::process::{ProcessHealth, assess_processes};
use super::protocol::ProtocolState;
use super::upgrade::UpgradeState;

/// The health of one group, of many groups, or of a sharded cluster.
///
/// `jraft-admin status --json` and `/status.json` print these fields.
#[derive(Clone, Debug, Default, Serialize)]
#[non_exhaustive]
pub struct Overview {
    /// The severity of the worst problem. Without a group, it is `Unavailable`.
    pub verdict: Verdict,
    /// One or two sentences that count the unhealthy groups and the reachable processes.
    pub summary: String,
    /// Each cause once, the most severe first.
    pub problems: Vec<Problem>,
    /// What deserves attention even if all is healthy, such as a slow disk or a wrong clock.
    pub warnings: Vec<String>,
    /// The number of groups, which [`groups`](Self::groups) may list only in part.
    pub total_groups: usize,
    /// The number of groups that are not healthy.
    pub unhealthy_groups: usize,
    /// The number of groups that are unavailable.
    pub unavailable_groups: usize,
    /// The totals of all groups, or in a cluster of all shards.
    pub load: Load,
    /// How far an upgrade of the application has come, if that has a version.
    pub app_versions: Option<UpgradeState>,
    /// How far an upgrade of jraft itself has come. `None` while some group has no leader, and if
    /// all processes have protocol version 1.
    pub protocol_versions: Option<ProtocolState>,
    /// The processes, by address.
    pub processes: Vec<ProcessHealth>,
    /// The worst groups first, then the busiest.
    pub groups: Vec<GroupHealth>,
    /// The processes that may run further groups, each with the reason why those are not listed.
    pub not_covered: BTreeMap<Endpoint, String>,
    /// Why a process, or with `None` every process, must not be stopped.
    #[serde(skip)]
    restart_obstacles: Vec<(Option<Endpoint>, String)>,
}

impl Overview {
    /// Returns whether everything serves, and the next failure can be survived.
    pub fn is_healthy(&self) -> bool {
        self.verdict == Verdict::Healthy
    }

    /// Returns whether a migration is running, or is about to start.
    pub fn is_upgrading(&self) -> bool {
        self.app_versions.as_ref().is_some_and(|versions| versions.is_upgrading)
    }

    /// Returns why `process` must not be stopped now, or with `None`, why some process must not.
    ///
    /// This is narrower than the verdict. For example, a failed migration or a halted group is a
    /// problem, but does not keep a fix from being rolled out.
    pub fn restart_problems(&self, process: Option<&Endpoint>) -> Vec<String> {
        // Machines that wait for their cluster are known to have no group.
        if self.groups.is_empty() && !self.has_problem(ProblemKind::NotCreated) {
            return vec![self.summary.clone()];
        }
        let obstacles = self.restart_obstacles.iter().filter(|(subject, _)| {
            subject.as_ref().zip(process).is_none_or(|(subject, process)| subject == process)
        });
        obstacles.map(|(_, reason)| reason.clone()).collect()
    }

    /// Returns the group with this name.
    pub fn group(&self, name: &GroupId) -> Option<&GroupHealth> {
        self.groups.iter().find(|health| health.group == *name)
    }

    /// Describes the upgrades of the application and of jraft, if there are or were any.
    pub fn describe_versions(&self) -> Vec<String> {
        let app = self.app_versions.iter().filter(|versions| versions.is_relevant());
        let protocol = self.protocol_versions.iter().filter(|versions| versions.is_relevant());
        app.map(ToString::to_string).chain(protocol.map(ToString::to_string)).collect()
    }

    /// Returns whether there is a problem of this kind.
    pub fn has_problem(&self, kind: ProblemKind) -> bool {
        self.problems.iter().any(|problem| problem.kind == kind)
    }

    fn summarize(&self, selected: Option<&GroupId>) -> String {
        let total = self.total_groups;
        let unhealthy = self.unhealthy_groups;
        let mut text = match &self.groups[..] {
            [] => return self.explain_no_groups(selected),
            [only] => return format!("{}: {}", only.group, only.summary),
            _ if unhealthy == 0 => format!("All {total} groups are healthy"),
            _ if unhealthy == 1 => format!("1 of {total} groups is unhealthy"),
            _ => format!("{unhealthy} of {total} groups are unhealthy"),
        };
        if self.unavailable_groups > 0 {
            text += &format!(", {} unavailable", self.unavailable_groups);
        }

        // A process that is in no group, such as one that was replaced, is not counted.
        let members = || self.processes.iter().filter(|process| process.groups > 0);
        if members().next().is_none() {
            return format!("{text}. The members are unknown.");
        }
        let reachable = members().filter(|process| process.reachable).count();
        let min_tolerance = self.groups.iter().map(|group| group.failure_tolerance).min().flatten();
        let tolerance = match min_tolerance {
            Some(0) if unhealthy > 0 => "; one more failure loses a quorum".to_owned(),
            tolerance => describe_tolerance(tolerance),
        };
        format!("{text}. {reachable} of {} processes reachable{tolerance}.", members().count())
    }

    fn explain_no_groups(&self, selected: Option<&GroupId>) -> String {
        let is_any_reachable = self.processes.iter().any(|process| process.reachable);
        match selected {
            _ if self.has_problem(ProblemKind::AccessDenied) => {
                "Access is denied, so the state of the groups is unknown.".to_owned()
            }
            _ if !self.processes.is_empty() && !is_any_reachable => {
                "No process responds. Check that they run, that these are their Raft addresses, and \
                 that you use their protocol (bolt or gRPC)."
                    .to_owned()
            }
            Some(group) => format!(
                "No node of group {group} found. Check its name, the addresses and the protocol."
            ),
            None if !self.not_covered.is_empty() => "Cannot list the groups.".to_owned(),
            None => "No groups found.".to_owned(),
        }
    }
}

/// Assesses all groups of `inventory`. Their latencies cover the time since `previous`.
pub fn assess(inventory: &Inventory, previous: Option<&Overview>) -> Overview {
    let earlier = previous.iter().flat_map(|previous| &previous.groups);
    let earlier: BTreeMap<_, _> = earlier.map(|health| (&health.group, health)).collect();
    let assess = |(id, group)| assess_group(inventory, group, earlier.get(id).copied());
    let groups: Vec<_> = inventory.groups.iter().map(assess).collect();

    let mut findings: Vec<_> = groups.iter().flat_map(|group| group.problems.clone()).collect();
    if groups.is_empty() {
        findings.extend(inventory.reasons_for_no_groups());
    }
    let has_leaders = groups.iter().all(|group| group.leader.is_some());
    let is_cluster = inventory.process_reports.values().any(|process| process.is_machine);
    let gaps = inventory.gaps().map(|gap| (gap.process.clone(), gap.description));
    let assessment = Assessment {
        groups,
        findings,
        app_versions: UpgradeState::of(inventory.groups.values(), has_leaders),
        protocol_versions: ProtocolState::of(inventory.groups.values(), has_leaders),
        not_covered: gaps.collect(),
        ..Assessment::empty(inventory, Wording { label: &label_by_name, is_cluster })
    };
    assessment.into_overview()
}

/// What was found, before it is merged. A sharded cluster adds and removes findings at this stage.
#[allow(missing_docs, reason = "the other fields are those of `Overview`")]
#[expect(missing_debug_implementations, reason = "the wording has a closure")]
pub struct Assessment<'a> {
    pub inventory: &'a Inventory,
    pub wording: Wording<'a>,
    pub groups: Vec<GroupHealth>,
    /// What becomes the problems. It need not repeat a group's finding that another one explains.
    pub findings: Vec<Finding>,
    pub app_versions: Option<UpgradeState>,
    pub protocol_versions: Option<ProtocolState>,
    pub not_covered: BTreeMap<Endpoint, String>,
}

impl<'a> Assessment<'a> {
    /// Returns an assessment that has found nothing yet.
    pub const fn empty(inventory: &'a Inventory, wording: Wording<'a>) -> Self {
        Self {
            inventory,
            wording,
            groups: Vec::new(),
            findings: Vec::new(),
            app_versions: None,
            protocol_versions: None,
            not_covered: BTreeMap::new(),
        }
    }

    /// Merges the findings by their cause, and sums up the groups.
    ///
    /// # Panics
    /// Panics if a group has a worse verdict than all findings.
    pub fn into_overview(self) -> Overview {
        let Self { inventory, wording, mut groups, mut findings, .. } = self;
        findings.extend(inventory.secret_conflicts());
        let reports = inventory.process_reports.iter();
        findings.extend(reports.filter_map(|(address, report)| report.overload_problem(address)));
        let problems = wording.merge(&findings);
        let processes = assess_processes(inventory, &groups, wording.is_cluster);
        let restart_obstacles = restart_obstacles(inventory, &groups, wording);
        // The sort is stable, so equal groups keep their order.
        groups.sort_by_key(rank);

        let worst = problems.first().map_or(Verdict::Healthy, |problem| problem.severity);
        assert!(
            groups.iter().all(|group| group.verdict <= worst),
            "a problem explains the verdict of each group"
        );
        let count = |is_counted: fn(Verdict) -> bool| {
            groups.iter().filter(|group| is_counted(group.verdict)).count()
        };
        let mut overview = Overview {
            verdict: if groups.is_empty() { Verdict::Unavailable } else { worst },
            summary: String::new(),
            problems,
            warnings: merge_warnings(&processes),
            total_groups: groups.len(),
            unhealthy_groups: count(|verdict| verdict != Verdict::Healthy),
            unavailable_groups: count(|verdict| verdict == Verdict::Unavailable),
            load: total_load(groups.iter().map(|group| &group.load)),
            app_versions: self.app_versions,
            protocol_versions: self.protocol_versions,
            processes,
            groups,
            not_covered: self.not_covered,
            restart_obstacles,
        };
        overview.summary = overview.summarize(inventory.selected.as_ref());
        overview
    }
}

/// Returns the sort key that lists the worst groups first, and then the busiest.
fn rank(group: &GroupHealth) -> impl Ord + use<> {
    let is_healthy = group.verdict == Verdict::Healthy;
    let tolerance = if is_healthy { None } else { group.failure_tolerance };
    let rate = group.load.commits_per_s.map(|rate| rate as u64);
    (Reverse(group.verdict), tolerance, Reverse(rate))
}

/// States each warning once, after the processes that have it.
fn merge_warnings(processes: &[ProcessHealth]) -> Vec<String> {
    let mut by_warning = BTreeMap::<_, Vec<_>>::new();
    for process in processes {
        for warning in &process.warnings {
            by_warning.entry(warning).or_default().push(&process.address);
        }
    }
    by_warning.into_iter().map(|(warning, who)| format!("{}: {warning}", list(who))).collect()
}

fn restart_obstacles(
    inventory: &Inventory,
    groups: &[GroupHealth],
    wording: Wording<'_>,
) -> Vec<(Option<Endpoint>, String)> {
    let conflicts = inventory
        .secret_conflicts()
        .map(|conflict| format!("{}: {}", list(&conflict.process), conflict.details.join("; ")));
    let for_all = inventory.unreadable_processes().chain(conflicts);
    let mut obstacles: Vec<_> = for_all.map(|reason| (None, reason)).collect();

    let mut needed_by = BTreeMap::<_, Vec<_>>::new();
    for group in groups {
        for voter in &group.critical_voters {
            needed_by.entry(voter.endpoint()).or_default().push(group.group.clone());
        }
    }
    for (process, groups) in needed_by {
        let is_down =
            inventory.processes.get(process).is_some_and(|listing| !listing.is_reachable());
        let remark =
            if is_down { ", which does not respond: if it has stopped, start it" } else { "" };
        let reason = format!("{} cannot serve without {process}{remark}", (wording.label)(&groups));
        obstacles.push((Some(process.clone()), reason));
    }
    obstacles
}
