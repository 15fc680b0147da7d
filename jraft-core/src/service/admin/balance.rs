//! Plans the leadership transfers that spread leaders evenly over processes, and runs the periodic
//! rebalancing of a runtime.
//!
//! The plan repeatedly takes the process with the most leaders, and searches for a process with at
//! least two fewer. If the two share no group, it follows a chain of processes, each of which
//! passes one leadership to the next. When no such chain remains, the largest number of leaders per
//! process is minimal (Harvey et al., "Semi-matchings for bipartite graphs and load balancing").

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use futures_util::StreamExt;
use futures_util::stream;
use jraft_consensus::NodeReport;
use jraft_spi::env::Env;
use jraft_spi::{Endpoint, GroupId, NodeId, PeerId};

use crate::node::{Node, NodeManager};

/// The maximum number of transfers in flight. Each pauses the writes of one group briefly.
pub(crate) const CONCURRENT_TRANSFERS: usize = 32;

/// The leader of a group, and the voters that may replace it.
pub(crate) struct Placement {
    pub(crate) group: GroupId,
    pub(crate) leader: PeerId,
    candidates: Vec<PeerId>,
}

impl Placement {
    /// Selects the candidates among the healthy voters. A voter with a lower election priority than
    /// the leader is not one, because it would transfer the leadership back.
    pub(crate) fn new<'a>(
        group: GroupId,
        leader: PeerId,
        voters: &'a [PeerId],
        is_healthy: impl Fn(&'a PeerId) -> bool,
    ) -> Self {
        let listed_leader = voters.iter().find(|voter| **voter == leader).unwrap_or(&leader);
        let candidates = voters.iter().filter(|voter| {
            **voter == leader
                || (has_priority_to_replace(voter, listed_leader) && is_healthy(voter))
        });
        Self { candidates: candidates.cloned().collect(), group, leader }
    }
}

fn has_priority_to_replace(voter: &PeerId, leader: &PeerId) -> bool {
    match voter.priority() {
        PeerId::PRIORITY_NEVER => false,
        PeerId::PRIORITY_DISABLED => true,
        priority => priority >= leader.priority(),
    }
}

/// Returns the groups whose leadership should move, each with its new leader.
pub(crate) fn plan_transfers(placements: &[Placement]) -> Vec<(&Placement, &PeerId)> {
    let mut plan = Plan::new(placements);
    // A process from which no chain starts never becomes the start of one.
    let mut unsettled: BTreeSet<&Endpoint> = plan.counts.keys().copied().collect();
    while let Some(from) = unsettled.iter().copied().max_by_key(|process| plan.counts[process]) {
        if !plan.move_one_from(from) {
            unsettled.remove(from);
        }
    }

    let mut transfers = Vec::new();
    for (placement, to) in placements.iter().zip(plan.leaders) {
        if placement.leader.endpoint() != to
            && let Some(successor) = placement.candidates.iter().find(|peer| peer.endpoint() == to)
        {
            transfers.push((placement, successor));
        }
    }
    transfers
}

/// An assignment of leaders to processes. Groups are identified by their index in `placements`.
struct Plan<'a> {
    placements: &'a [Placement],
    leaders: Vec<&'a Endpoint>,
    counts: BTreeMap<&'a Endpoint, usize>,
    /// `movable[from][to]` holds the groups that `from` leads and `to` may lead.
    movable: BTreeMap<&'a Endpoint, BTreeMap<&'a Endpoint, BTreeSet<usize>>>,
}

impl<'a> Plan<'a> {
    fn new(placements: &'a [Placement]) -> Self {
        let leaders = placements.iter().map(|placement| placement.leader.endpoint()).collect();
        let mut plan =
            Self { placements, leaders, counts: BTreeMap::new(), movable: BTreeMap::new() };
        for (group, placement) in placements.iter().enumerate() {
            plan.assign(group, placement.leader.endpoint());
        }
        plan
    }

    fn assign(&mut self, group: usize, to: &'a Endpoint) {
        self.leaders[group] = to;
        *self.counts.entry(to).or_default() += 1;
        let movable = self.movable.entry(to).or_default();
        let placements = self.placements;
        for candidate in placements[group].candidates.iter().map(PeerId::endpoint) {
            self.counts.entry(candidate).or_default();
            movable.entry(candidate).or_default().insert(group);
        }
    }

    fn unassign(&mut self, group: usize) {
        let from = self.leaders[group];
        *self.counts.entry(from).or_default() -= 1;
        for groups in self.movable.entry(from).or_default().values_mut() {
            groups.remove(&group);
        }
    }

    /// Moves one leadership away from `start` along a shortest chain. Returns `false` if there is
    /// no chain.
    fn move_one_from(&mut self, start: &'a Endpoint) -> bool {
        // For each process that the search has reached, the group that would move there.
        let mut arrivals: BTreeMap<&Endpoint, usize> = BTreeMap::new();
        let mut level = vec![start];
        while !level.is_empty() {
            let mut next_level = Vec::new();
            for (to, groups) in level.iter().filter_map(|from| self.movable.get(from)).flatten() {
                if let Some(group) = groups.last()
                    && *to != start
                    && !arrivals.contains_key(to)
                {
                    arrivals.insert(*to, *group);
                    next_level.push(*to);
                }
            }

            let least_loaded = next_level.iter().copied().min_by_key(|to| self.counts[to]);
            if let Some(mut to) = least_loaded
                && self.counts[to] + 1 < self.counts[start]
            {
                while let Some(&group) = arrivals.get(to) {
                    let from = self.leaders[group];
                    self.unassign(group);
                    self.assign(group, to);
                    to = from;
                }
                return true;
            }
            level = next_level;
        }
        false
    }
}

/// Spawns a task that rebalances the leaders of a runtime every `interval`.
pub(in crate::service) fn spawn_rebalancer(
    env: &Env,
    manager: &Arc<NodeManager>,
    interval: Duration,
) {
    let task_env = env.clone();
    let manager = Arc::downgrade(manager);
    env.spawn_on_loop("rebalance", async move {
        loop {
            task_env.sleep(interval).await;
            let Some(manager) = manager.upgrade() else { return };
            let reports: Vec<_> = manager.all().iter().map(Node::report).collect();
            let transfer = async |(leader, to): (NodeId, PeerId)| {
                let Some(node) = manager.get(&leader.group, &leader.peer) else { return };
                let timeout = node.election_timeout();
                // A failed transfer is planned again in the next round.
                drop(node.transfer_leadership(Some(to), timeout).await);
            };
            let transfers = stream::iter(plan_local_transfers(&reports));
            transfers.for_each_concurrent(CONCURRENT_TRANSFERS, transfer).await;
        }
    });
}

/// Returns the local leaders that should transfer their leadership, each with its successor.
///
/// Groups are balanced only against groups with the same voters. Each of those voters hosts all of
/// these groups and knows their leaders, so all compute the same plan without communicating.
fn plan_local_transfers(reports: &[NodeReport]) -> Vec<(NodeId, PeerId)> {
    let mut by_voters: BTreeMap<BTreeSet<&Endpoint>, BTreeMap<&GroupId, &NodeReport>> =
        BTreeMap::new();
    for report in reports {
        let voters = report.status.conf.peers().iter().map(PeerId::endpoint).collect();
        let view =
            by_voters.entry(voters).or_default().entry(&report.status.group).or_insert(report);
        if report.status.is_leader() {
            *view = report;
        }
    }

    let mut transfers = Vec::new();
    for groups in by_voters.values() {
        // Only a leader knows which members are healthy. A process that is unhealthy in one group,
        // for example because it is still catching up after a restart, receives no leadership.
        let unhealthy: BTreeSet<&Endpoint> = groups
            .values()
            .flat_map(|view| view.peers_unfit_to_lead())
            .map(PeerId::endpoint)
            .collect();
        let placement = |view: &&NodeReport| {
            let is_healthy = |voter: &PeerId| !unhealthy.contains(voter.endpoint());
            Some(Placement::new(
                view.status.group.clone(),
                view.status.leader.clone()?,
                view.status.conf.peers(),
                is_healthy,
            ))
        };
        let placements: Vec<Placement> = groups.values().filter_map(placement).collect();
        for (placement, to) in plan_transfers(&placements) {
            let view = groups[&placement.group];
            if view.status.is_leader() {
                let leader = NodeId::new(placement.group.clone(), placement.leader.clone());
                transfers.push((leader, to.clone()));
            }
        }
    }
    transfers
}

#[cfg(test)]
#[cfg(not(feature = "shuttle"))]
mod tests {
    use jraft_spi::Configuration;

    use super::*;

    /// Plans `count` groups for each list of voters, whose first voter is the leader. Returns the
    /// number of transfers, and the resulting number of leaders per process.
    fn balance(classes: &[(usize, &str)]) -> (usize, String) {
        let mut placements = Vec::new();
        for (count, voters) in classes {
            let conf: Configuration = voters.parse().unwrap();
            for _ in 0..*count {
                let group = format!("g{}", placements.len()).parse().unwrap();
                let is_healthy = |voter: &PeerId| voter.endpoint().host() != "down";
                let leader = conf.peers()[0].clone();
                placements.push(Placement::new(group, leader, conf.peers(), is_healthy));
            }
        }
        let transfers = plan_transfers(&placements);
        let mut leaders: BTreeMap<_, _> =
            placements.iter().map(|placement| (&placement.group, &placement.leader)).collect();
        leaders.extend(transfers.iter().map(|(placement, to)| (&placement.group, *to)));
        let mut counts = BTreeMap::<&str, usize>::new();
        for leader in leaders.values() {
            *counts.entry(leader.endpoint().host()).or_default() += 1;
        }
        let counts: Vec<_> = counts.iter().map(|(host, count)| format!("{host}={count}")).collect();
        (transfers.len(), counts.join(" "))
    }

    #[test]
    fn moves_as_few_leaders_as_necessary() {
        let restarted = [(501, "a:1,b:1,c:1"), (501, "b:1,a:1,c:1")];
        assert_eq!(balance(&restarted), (334, "a=334 b=334 c=334".into()));
        let even = [(2, "a:1,b:1,c:1"), (1, "b:1,a:1,c:1"), (1, "c:1,a:1,b:1")];
        assert_eq!(balance(&even).0, 0);
    }

    #[test]
    fn follows_chains_between_processes_without_common_group() {
        assert_eq!(balance(&[(2, "a:1,b:1"), (1, "b:1,c:1")]), (2, "a=1 b=1 c=1".into()));
    }

    #[test]
    fn skips_unhealthy_voters_and_lower_priorities() {
        assert_eq!(balance(&[(4, "a:1,down:1,c:1")]).1, "a=2 c=2");
        assert_eq!(balance(&[(4, "a:1::9,b:1::9,c:1::5,d:1::0")]).1, "a=2 b=2");
    }
}
