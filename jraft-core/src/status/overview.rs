//! Combines the health of all groups of an inventory, by process and by cause.

#![allow(missing_docs, reason = "hidden from the documentation")]

use std::cmp::Reverse;
use std::collections::BTreeMap;

use jraft_spi::env::MonoTime;
use jraft_spi::{Endpoint, GroupId};
use serde::Serialize;

use super::group::{GroupHealth, Membership, describe_tolerance};
use super::inventory::Inventory;
use super::problem::{Problem, Verdict};
use super::protocol::ProtocolState;
use super::upgrade::UpgradeState;

#[derive(Clone, Debug, Serialize)]
pub struct InventoryHealth {
    /// The worst verdict of any group. Without a group, it is `Unavailable`.
    pub verdict: Verdict,
    /// One or two sentences that count the unhealthy groups and the reachable processes.
    pub summary: String,
    pub total_groups: usize,
    pub unhealthy_groups: usize,
    pub unavailable_groups: usize,
    /// The sum over all groups since the previous assessment, if there is one.
    pub commits_per_s: Option<f64>,
    pub app_versions: Option<UpgradeState>,
    pub protocol_versions: Option<ProtocolState>,
    pub processes: Vec<ProcessHealth>,
    /// Each cause once, the most severe first.
    pub problems: Vec<SharedProblem>,
    /// The worst groups first, then the busiest.
    pub groups: Vec<GroupHealth>,
    #[serde(skip)]
    collected_at: MonoTime,
    /// Why no process may restart, whatever its groups.
    #[serde(skip)]
    restart_obstacles: Vec<String>,
}

#[derive(Clone, Debug, Serialize)]
pub struct ProcessHealth {
    pub address: Endpoint,
    /// Whether the process responded, possibly with an error.
    pub reachable: bool,
    /// The number of groups of which the process is a member.
    pub groups: usize,
    pub leaders: usize,
    /// The number of groups in which the process is an unhealthy member.
    pub unhealthy: usize,
    /// The number of groups that the process still runs, although it was removed from them.
    pub removed: usize,
    /// The highest application version of its nodes.
    pub app_version: Option<u32>,
    /// The database library of one of its nodes.
    pub database_engine: Option<String>,
    pub warnings: Vec<String>,
}

/// A problem, and the groups that have it.
#[derive(Clone, Debug, Serialize)]
pub struct SharedProblem {
    pub groups: usize,
    /// The worst of these groups, to which `problem.detail` refers.
    pub example: GroupId,
    #[serde(flatten)]
    pub problem: Problem,
}

impl InventoryHealth {
    /// Assesses all groups at the time `now`. Rates cover the time since `previous`.
    pub fn new(inventory: &Inventory, now: MonoTime, previous: Option<&Self>) -> Self {
        let previous = previous.filter(|previous| previous.collected_at < now);
        let elapsed = now.since(previous.map_or(now, |previous| previous.collected_at));
        let earlier = previous.iter().flat_map(|previous| &previous.groups);
        let earlier: BTreeMap<_, _> = earlier.map(|health| (&health.group, health)).collect();
        let mut groups = Vec::new();
        for (id, group) in &inventory.groups {
            let mut health = GroupHealth::new(inventory, group);
            health.set_load(earlier.get(id).copied(), elapsed);
            groups.push(health);
        }
        // The sort is stable, so equal groups stay sorted by name.
        groups.sort_by_key(rank);

        let rates = groups.iter().filter_map(|group| group.load.commits_per_s);
        let has_leaders = groups.iter().all(|group| group.leader.is_some());
        let mut health = Self {
            verdict: groups.iter().map(|group| group.verdict).max().unwrap_or(Verdict::Unavailable),
            summary: String::new(),
            total_groups: groups.len(),
            unhealthy_groups: groups.iter().filter(|group| !group.problems.is_empty()).count(),
            unavailable_groups: groups
                .iter()
                .filter(|group| group.verdict == Verdict::Unavailable)
                .count(),
            commits_per_s: previous.map(|_| rates.fold(0.0, |sum, rate| sum + rate)),
            app_versions: UpgradeState::of(inventory.groups.values(), has_leaders),
            protocol_versions: ProtocolState::of(inventory.groups.values(), has_leaders),
            processes: assess_processes(inventory, &groups),
            problems: shared_problems(&groups),
            groups,
            collected_at: now,
            restart_obstacles: (inventory.unreadable_processes().into_iter())
                .chain(inventory.secret_conflicts())
                .collect(),
        };
        health.summary = health.summarize(inventory.selected.as_ref());
        health
    }

    /// Returns whether there are groups, and all of them are healthy.
    pub fn is_healthy(&self) -> bool {
        self.verdict == Verdict::Healthy
    }

    /// Returns why `process`, or with `None` some process, must not be stopped now.
    pub fn restart_problems(&self, process: Option<&Endpoint>) -> Vec<String> {
        if !self.restart_obstacles.is_empty() {
            return self.restart_obstacles.clone();
        }
        if self.groups.is_empty() {
            return vec![self.summary.clone()];
        }
        let mut needed_by = BTreeMap::new();
        for group in &self.groups {
            for voter in &group.critical_voters {
                needed_by.entry(voter.endpoint()).or_insert(&group.group);
            }
        }
        needed_by.retain(|address, _| process.is_none_or(|process| process == *address));
        let describe = |(address, group)| format!("group {group} would stop without {address}");
        needed_by.into_iter().map(describe).collect()
    }

    fn summarize(&self, selected: Option<&GroupId>) -> String {
        let total = self.total_groups;
        let unhealthy = self.unhealthy_groups;
        let mut text = match (&self.groups[..], selected) {
            ([], Some(group)) => {
                return format!(
                    "No node of group {group} found. Check its name, the addresses and the protocol."
                );
            }
            ([], None)
                if !self.processes.is_empty()
                    && self.processes.iter().all(|process| !process.reachable) =>
            {
                return "No process responds. Check that they run, that these are their Raft \
                        addresses, and that you use their secret or a credential, if they have \
                        TLS, and their protocol (bolt or gRPC)."
                    .to_owned();
            }
            ([], None) if self.processes.iter().any(|process| !process.warnings.is_empty()) => {
                return "Cannot list the groups.".to_owned();
            }
            ([], None) => return "No groups found.".to_owned(),
            ([only], _) => return format!("{}: {}", only.group, only.summary),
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
}

/// Returns the sort key that lists the worst groups first, and then the busiest.
fn rank(group: &GroupHealth) -> impl Ord + use<> {
    let is_healthy = group.verdict == Verdict::Healthy;
    let tolerance = if is_healthy { None } else { group.failure_tolerance };
    let rate = group.load.commits_per_s.map(|rate| rate as u64);
    (Reverse(group.verdict), tolerance, Reverse(rate))
}

fn assess_processes(inventory: &Inventory, groups: &[GroupHealth]) -> Vec<ProcessHealth> {
    let mut processes = BTreeMap::new();
    for (address, listing) in &inventory.processes {
        let process = ProcessHealth {
            address: address.clone(),
            reachable: listing.is_reachable(),
            groups: 0,
            leaders: 0,
            unhealthy: 0,
            removed: 0,
            app_version: None,
            database_engine: None,
            warnings: listing.error().map(|error| error.message().to_owned()).into_iter().collect(),
        };
        processes.insert(address, process);
    }

    for (peer, node) in inventory.groups.values().flat_map(|group| &group.nodes) {
        if let Some(process) = processes.get_mut(peer.endpoint())
            && process.warnings.is_empty()
        {
            process.warnings.extend(node.clock_warning());
            process.warnings.extend(inventory.access_warnings(peer.endpoint()));
        }
    }

    for group in groups {
        for member in &group.members {
            let Some(process) = processes.get_mut(member.peer.endpoint()) else { continue };
            let is_member = !matches!(member.kind, Membership::NonMember | Membership::Removed);
            process.groups += usize::from(is_member);
            process.leaders += usize::from(group.leader.as_ref() == Some(&member.peer));
            process.unhealthy += usize::from(member.unhealthy);
            process.removed += usize::from(member.kind == Membership::Removed);
            process.app_version = process.app_version.max(member.app_version);
            if process.database_engine.is_none() {
                process.database_engine.clone_from(&member.database_engine);
            }
        }
    }

    for process in processes.values_mut().filter(|process| process.removed > 0) {
        let advice = format!("{} removed: destroy these groups on this process", process.removed);
        process.warnings.push(advice);
    }
    processes.into_values().collect()
}

fn shared_problems(groups: &[GroupHealth]) -> Vec<SharedProblem> {
    let mut by_cause = BTreeMap::new();
    for group in groups {
        for problem in &group.problems {
            let first = || SharedProblem {
                groups: 0,
                example: group.group.clone(),
                problem: problem.clone(),
            };
            by_cause.entry(&problem.cause).or_insert_with(first).groups += 1;
        }
    }
    let mut problems: Vec<SharedProblem> = by_cause.into_values().collect();
    problems.sort_by_key(|shared| Reverse((shared.problem.severity, shared.groups)));
    problems
}
