//! Assesses the health of all groups of a cluster from one listing per process.
//!
//! `jraft-admin --all-groups` and the status page both display a [`ClusterOverview`]. It uses the
//! same definition of health as the [`Overview`](super::Overview) of one group.

#![allow(missing_docs, reason = "view models, hidden from the public documentation")]

use std::cmp::Reverse;
use std::collections::BTreeMap;

use jraft_spi::env::MonoTime;
use jraft_spi::{Endpoint, PeerId, RaftError, Status};
use serde::Serialize;

use super::inventory::Inventory;
use crate::group_summary::GroupSummary;
use crate::report::spare_voters;

/// The health of all groups of a cluster.
#[non_exhaustive]
#[derive(Clone, Debug, Serialize)]
pub struct ClusterOverview {
    /// One or two sentences that count the unhealthy groups and the reachable processes.
    pub summary: String,
    pub total_groups: usize,
    pub unhealthy_groups: usize,
    pub leaderless_groups: usize,
    /// The sum over all groups since the previous overview, if there is one.
    pub commits_per_s: Option<f64>,
    pub processes: Vec<ProcessRow>,
    /// Each cause once, the most severe first.
    pub problems: Vec<SharedProblem>,
    /// The worst groups first, then the busiest.
    pub groups: Vec<GroupRow>,
    #[serde(skip)]
    pub collected_at: MonoTime,
}

/// One process in a [`ClusterOverview`].
#[non_exhaustive]
#[derive(Clone, Debug, Default, Serialize)]
pub struct ProcessRow {
    pub address: String,
    /// Whether the process responded, possibly with an error.
    pub reachable: bool,
    /// Why the process did not list its groups.
    pub error: Option<String>,
    /// The number of groups of which the process is a member.
    pub groups: usize,
    pub leaders: usize,
    /// The number of groups in which the process is an unhealthy member.
    pub unhealthy: usize,
    /// The number of groups that the process still runs, although it was removed from them.
    pub removed: usize,
}

/// One group in a [`ClusterOverview`].
#[non_exhaustive]
#[derive(Clone, Debug, Serialize)]
pub struct GroupRow {
    pub group: String,
    pub leader: Option<String>,
    pub term: u64,
    /// The configuration, in its string form.
    pub members: String,
    pub failure_tolerance: Option<u64>,
    pub committed: u64,
    pub commits_per_s: Option<f64>,
    /// Empty if the group is healthy.
    pub problems: Vec<Problem>,
}

/// A problem of one group.
#[non_exhaustive]
#[derive(Clone, Debug, Serialize)]
pub struct Problem {
    /// A description that is the same for all groups with this problem.
    pub cause: String,
    /// The particulars for this group. May be empty.
    pub detail: String,
    #[serde(skip)]
    scope: Scope,
}

/// What a problem affects, from most to least severe.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Scope {
    Consistency,
    Availability,
    Member,
}

/// A problem, and the groups that have it.
#[non_exhaustive]
#[derive(Clone, Debug, Serialize)]
pub struct SharedProblem {
    pub groups: usize,
    /// The worst of these groups, to which `problem.detail` refers.
    pub example: String,
    #[serde(flatten)]
    pub problem: Problem,
}

impl Problem {
    fn new(scope: Scope, cause: impl Into<String>, detail: impl Into<String>) -> Self {
        Self { cause: cause.into(), detail: detail.into(), scope }
    }
}

impl ClusterOverview {
    /// Assesses the cluster at the time `now`. Rates cover the time since the overview `previous`.
    pub fn new(inventory: &Inventory, now: MonoTime, previous: Option<&Self>) -> Self {
        let mut processes = BTreeMap::new();
        for (address, result) in &inventory.processes {
            let error = result.as_ref().err().map(|error| error.message().to_owned());
            let reachable = !result.as_ref().is_err_and(is_unreachable);
            let row = ProcessRow {
                address: address.to_string(),
                reachable,
                error,
                ..ProcessRow::default()
            };
            processes.insert(address, row);
        }
        let mut groups: Vec<GroupRow> =
            inventory.best_views().map(|view| assess(inventory, view, &mut processes)).collect();
        let previous = previous.filter(|previous| previous.collected_at < now);
        let commits_per_s = previous.map(|previous| set_rates(&mut groups, previous, now));
        // The sort is stable, so equal groups stay sorted by name.
        groups.sort_by_key(|row| {
            let scope = row.problems.first().map(|problem| problem.scope);
            let tolerance = scope.and(row.failure_tolerance);
            (scope.is_none(), scope, tolerance, Reverse(row.commits_per_s.map(|rate| rate as u64)))
        });
        let mut overview = Self {
            summary: String::new(),
            total_groups: groups.len(),
            unhealthy_groups: groups.iter().filter(|row| !row.problems.is_empty()).count(),
            leaderless_groups: groups.iter().filter(|row| row.leader.is_none()).count(),
            commits_per_s,
            processes: processes.into_values().collect(),
            problems: shared_problems(&groups),
            groups,
            collected_at: now,
        };
        overview.summary = overview.summarize();
        overview
    }

    fn summarize(&self) -> String {
        let (total, unhealthy) = (self.total_groups, self.unhealthy_groups);
        let mut text = match (total, unhealthy) {
            (0, _) => "No groups found".to_owned(),
            (1, 0) => "The only group is healthy".to_owned(),
            (_, 0) => format!("All {total} groups are healthy"),
            (_, 1) => format!("1 of {total} groups is unhealthy"),
            _ => format!("{unhealthy} of {total} groups are unhealthy"),
        };
        if self.leaderless_groups > 0 {
            text += &format!(", {} without a leader", self.leaderless_groups);
        }
        // A process that is in no group, such as one that was replaced, is not counted.
        let members = || self.processes.iter().filter(|row| row.groups > 0);
        let reachable = members().filter(|row| row.reachable).count();
        if total > 0 {
            text += &format!(". {reachable} of {} processes reachable", members().count());
        }
        let tolerances = self.groups.iter().map(|row| row.failure_tolerance);
        match tolerances.min().flatten() {
            Some(0) if unhealthy > 0 => text += "; one more failure loses a quorum",
            Some(1) => text += "; tolerates 1 failure",
            Some(failures @ 2..) => text += &format!("; tolerates {failures} failures"),
            _ => {}
        }
        text + "."
    }
}

/// Assesses one group from its best `view`, and counts its members in `processes`.
fn assess(
    inventory: &Inventory,
    view: &GroupSummary,
    processes: &mut BTreeMap<&Endpoint, ProcessRow>,
) -> GroupRow {
    let mut problems = Vec::new();
    if let Err(error) = inventory.check_same_group(&view.group) {
        problems.push(Problem::new(Scope::Consistency, "split brain", error.message()));
    }
    if let Some(divergence) = &view.state_divergence {
        problems.push(Problem::new(Scope::Consistency, "the states have diverged", divergence));
    }
    if view.leader.is_none() {
        let detail = view.warning.as_deref().unwrap_or_default();
        problems.push(Problem::new(Scope::Availability, "no leader", detail));
    }
    // Operators destroy removed members, so count them only if the configuration is beyond doubt.
    let is_certain = view.is_leader() && problems.is_empty();
    let nodes = inventory.groups[&view.group].values();
    for node in nodes.filter(|node| is_certain && is_removed(node, view)) {
        if let Some(row) = processes.get_mut(node.id.endpoint()) {
            row.removed += 1;
        }
    }
    let mut healthy = Vec::new();
    for member in view.members() {
        let problem = member_problem(inventory, view, member);
        if let Some(row) = processes.get_mut(member.endpoint()) {
            row.groups += 1;
            row.leaders += usize::from(view.leader.as_ref() == Some(member));
            row.unhealthy += usize::from(problem.is_some());
        }
        match problem {
            Some(problem) => problems.push(problem),
            None => healthy.push(member),
        }
    }
    // The leader learns of a failure only after a delay.
    let spare = spare_voters(&view.conf, |voter| healthy.contains(&voter));
    GroupRow {
        group: view.group.to_string(),
        leader: view.leader.as_ref().map(ToString::to_string),
        term: view.term.0,
        members: view.conf.to_string(),
        failure_tolerance: view.failure_tolerance.map(|reported| reported.min(spare)),
        committed: view.committed.0,
        commits_per_s: None,
        problems,
    }
}

/// A node that is being added is not a member either, but it has no log or follows the leader.
fn is_removed(node: &GroupSummary, view: &GroupSummary) -> bool {
    view.members().all(|member| *member != node.id)
        && node.last_index.0 > 0
        && (node.leader.is_none() || node.term != view.term)
}

fn member_problem(inventory: &Inventory, view: &GroupSummary, member: &PeerId) -> Option<Problem> {
    let address = member.endpoint();
    let problem = |cause: &str, detail: &str| {
        Some(Problem::new(Scope::Member, format!("{address} {cause}"), detail))
    };
    let observed = view.peer_problems.get(member);
    match (inventory.groups[&view.group].get(member), inventory.processes.get(address)) {
        (Some(node), _) if node.last_index.0 == 0 && view.last_index.0 > 0 => {
            return problem("has no data", "");
        }
        // This check includes the leader's result, but only the leader knows the reason.
        (Some(GroupSummary { failed_check: Some(check), .. }), _)
            if check.name == "log" && observed.is_some() => {}
        (Some(GroupSummary { failed_check: Some(check), .. }), _) => {
            // In a group without a leader, this check fails on all members.
            if check.name != "leader" || view.leader.is_some() {
                let cause = format!("fails the check `{}`", check.name);
                return problem(&cause, check.problem.as_deref().unwrap_or_default());
            }
        }
        // The member's own checks are more recent than the leader's copy of their result.
        (Some(_), _) if observed.is_none() => return None,
        (Some(_), _) => {}
        // SOFAJRaft cannot list its groups, so only the leader can assess it.
        (None, Some(Err(error))) if error.is(RaftError::ENOENT) => {}
        (None, Some(Err(error))) if is_unreachable(error) => return problem("is unreachable", ""),
        (None, Some(Err(_))) => return problem("does not list its groups", ""),
        (None, _) => return problem("does not run the group", ""),
    }
    problem(observed.map_or("is unhealthy according to the leader", String::as_str), "")
        .filter(|_| view.unhealthy_peers.contains(member))
}

fn is_unreachable(error: &Status) -> bool {
    error.is(RaftError::EHOSTDOWN) || error.is(RaftError::ETIMEDOUT)
}

/// Sets the commit rate of each group that is also in `previous`, and returns the sum.
fn set_rates(groups: &mut [GroupRow], previous: &ClusterOverview, now: MonoTime) -> f64 {
    let seconds = now.since(previous.collected_at).as_secs_f64();
    // A node reports the commit index 0 after a restart, until it has a leader.
    let baselines = previous.groups.iter().filter(|row| row.leader.is_some() && row.committed > 0);
    let baselines: BTreeMap<&str, u64> =
        baselines.map(|row| (&*row.group, row.committed)).collect();
    for row in groups.iter_mut() {
        let commits =
            baselines.get(&*row.group).map(|before| row.committed.saturating_sub(*before));
        row.commits_per_s = commits.map(|commits| commits as f64 / seconds);
    }
    groups.iter().filter_map(|row| row.commits_per_s).fold(0.0, |sum, rate| sum + rate)
}

fn shared_problems(groups: &[GroupRow]) -> Vec<SharedProblem> {
    let mut by_cause = BTreeMap::new();
    for row in groups {
        for problem in &row.problems {
            let first = || SharedProblem {
                groups: 0,
                example: row.group.clone(),
                problem: problem.clone(),
            };
            by_cause.entry(&problem.cause).or_insert_with(first).groups += 1;
        }
    }
    let mut problems: Vec<SharedProblem> = by_cause.into_values().collect();
    problems.sort_by_key(|shared| (shared.problem.scope, Reverse(shared.groups)));
    problems
}

#[cfg(test)]
mod tests {
    use jraft_spi::{ClusterId, LogIndex};

    use super::*;
    use crate::report::{Check, NodeReport};

    /// Returns the healthy groups `g0` to `g3` on `a:1,b:1,c:1`, all led by `a:1`.
    fn healthy_inventory() -> Inventory {
        let mut inventory = Inventory::default();
        for (number, peer) in
            (0..4).flat_map(|number| ["a:1", "b:1", "c:1"].map(|peer| (number, peer)))
        {
            let mut node = GroupSummary::new(NodeReport::for_test(peer));
            node.group = format!("g{number}").parse().unwrap();
            node.leader = Some("a:1".parse().unwrap());
            node.conf = "a:1,b:1,c:1".parse().unwrap();
            (node.cluster_id, node.committed) = (ClusterId::new(1), LogIndex(1));
            node.last_index = LogIndex(1);
            node.failure_tolerance = node.is_leader().then_some(1);
            inventory.add_nodes([node]);
        }
        inventory
    }

    fn node<'a>(inventory: &'a mut Inventory, group: &str, peer: &str) -> &'a mut GroupSummary {
        let nodes = inventory.groups.get_mut(&group.parse().unwrap()).unwrap();
        nodes.get_mut(&peer.parse().unwrap()).unwrap()
    }

    fn fail_process(inventory: &mut Inventory, peer: &str, code: RaftError) {
        inventory.processes.insert(peer.parse().unwrap(), Err(Status::new(code, "reason")));
        inventory.groups.values_mut().for_each(|nodes| drop(nodes.remove(&peer.parse().unwrap())));
    }

    fn problems(inventory: &Inventory) -> Vec<String> {
        let overview = ClusterOverview::new(inventory, MonoTime::ZERO, None);
        let describe =
            |shared: &SharedProblem| format!("{} x {}", shared.groups, shared.problem.cause);
        overview.problems.iter().map(describe).collect()
    }

    #[test]
    fn reports_shared_cause_once_and_worst_groups_first() {
        let mut inventory = healthy_inventory();
        let summary = ClusterOverview::new(&inventory, MonoTime::ZERO, None).summary;
        assert_eq!(
            summary,
            "All 4 groups are healthy. 3 of 3 processes reachable; tolerates 1 failure."
        );
        fail_process(&mut inventory, "c:1", RaftError::ETIMEDOUT);
        let summary = ClusterOverview::new(&inventory, MonoTime::ZERO, None).summary;
        assert!(summary.ends_with("2 of 3 processes reachable; one more failure loses a quorum."));
        for peer in ["a:1", "b:1"] {
            node(&mut inventory, "g2", peer).leader = None;
        }
        node(&mut inventory, "g3", "b:1").cluster_id = ClusterId::new(2);
        node(&mut inventory, "g1", "b:1").failed_check =
            Some(Check::new("disk", Some("full".into())));
        let expected = [
            "1 x split brain",
            "1 x no leader",
            "4 x c:1 is unreachable",
            "1 x b:1 fails the check `disk`",
        ];
        assert_eq!(problems(&inventory), expected);
        let overview = ClusterOverview::new(&inventory, MonoTime::ZERO, None);
        assert!(overview.groups.iter().map(|row| &row.group).eq(["g3", "g2", "g0", "g1"]));
        let counts = overview.processes.iter().map(|row| (row.groups, row.leaders, row.unhealthy));
        assert!(counts.eq([(4, 3, 0), (4, 0, 1), (4, 0, 4)]));
    }

    #[test]
    fn member_without_group_is_unhealthy_unless_it_cannot_list_groups() {
        let mut inventory = healthy_inventory();
        fail_process(&mut inventory, "c:1", RaftError::ENOENT);
        let summary = ClusterOverview::new(&inventory, MonoTime::ZERO, None).summary;
        assert!(summary.starts_with("All 4 groups are healthy. 3 of 3 processes reachable"));
        node(&mut inventory, "g0", "a:1").unhealthy_peers.push("c:1".parse().unwrap());
        assert_eq!(problems(&inventory), ["1 x c:1 is unhealthy according to the leader"]);
        inventory.processes.insert("c:1".parse().unwrap(), Ok(()));
        assert_eq!(problems(&inventory), ["4 x c:1 does not run the group"]);
    }

    #[test]
    fn names_leaders_reason_and_members_without_data() {
        let mut inventory = healthy_inventory();
        let member: PeerId = "b:1".parse().unwrap();
        node(&mut inventory, "g0", "a:1").unhealthy_peers.push(member.clone());
        assert_eq!(problems(&inventory), [""; 0], "a new leader has not learned the readiness");
        node(&mut inventory, "g0", "a:1").peer_problems.insert(member, "is slow".to_owned());
        node(&mut inventory, "g0", "b:1").failed_check = Some(Check::new("log", Some("?".into())));
        node(&mut inventory, "g1", "c:1").last_index = LogIndex::ZERO;
        assert_eq!(problems(&inventory), ["1 x b:1 is slow", "1 x c:1 has no data"]);
    }

    #[test]
    fn counts_removed_members_but_not_joining_ones() {
        let mut inventory = healthy_inventory();
        for group in ["g0", "g1", "g2"] {
            node(&mut inventory, group, "a:1").conf = "a:1,b:1".parse().unwrap();
        }
        for group in ["g0", "g1"] {
            node(&mut inventory, group, "c:1").leader = None;
        }
        node(&mut inventory, "g1", "c:1").last_index = LogIndex::ZERO;
        let row = &ClusterOverview::new(&inventory, MonoTime::ZERO, None).processes[2];
        assert_eq!((row.groups, row.unhealthy, row.removed), (1, 0, 1));
    }

    #[test]
    fn stale_member_of_earlier_group_does_not_hide_live_group() {
        let mut inventory = healthy_inventory();
        node(&mut inventory, "g0", "a:1").conf = "a:1,b:1".parse().unwrap();
        let stale = node(&mut inventory, "g0", "c:1");
        (stale.cluster_id, stale.term.0, stale.leader) = (ClusterId::new(2), 9, None);
        assert_eq!(problems(&inventory), ["1 x split brain"]);
        assert_eq!(ClusterOverview::new(&inventory, MonoTime::ZERO, None).processes[2].removed, 0);
        node(&mut inventory, "g0", "c:1").removed = true;
        assert_eq!(problems(&inventory), [""; 0]);
        assert_eq!(ClusterOverview::new(&inventory, MonoTime::ZERO, None).processes[2].removed, 1);
    }

    #[test]
    fn busiest_healthy_group_comes_first() {
        let mut inventory = healthy_inventory();
        let previous = ClusterOverview::new(&inventory, MonoTime::ZERO, None);
        node(&mut inventory, "g2", "a:1").committed = LogIndex(101);
        let overview =
            ClusterOverview::new(&inventory, MonoTime::from_nanos(2_000_000_000), Some(&previous));
        assert_eq!((overview.commits_per_s, &*overview.groups[0].group), (Some(50.0), "g2"));
    }
}
