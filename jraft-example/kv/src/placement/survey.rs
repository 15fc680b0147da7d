//! Finds out which machines are up, and which of them lead the groups.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use futures_util::future::join_all;
use jraft_core::Runtime;
use jraft_core::admin::CliService;
use jraft_core::members::Endpoint;

use super::state::{Group, Placement};

/// How long a machine may take to respond before it counts as down.
const TIMEOUT: Duration = Duration::from_secs(1);

/// What the machines reported at one moment. It may be outdated at once.
#[derive(Debug, Default)]
pub struct Survey {
    /// The machines that responded, each with the number of its replicas that are not ready.
    pub up: BTreeMap<Endpoint, usize>,
    /// The leader of each group that has one.
    pub leaders: BTreeMap<Group, Endpoint>,
    /// The groups that have fewer members than they should, as after `jraft-admin reset-peers`.
    pub under_replicated: BTreeSet<Group>,
}

impl Survey {
    /// Queries all machines concurrently, which takes at most a second.
    pub async fn take(runtime: &Runtime, placement: &Placement) -> Self {
        let cli = CliService::new(runtime);
        let list = |id| tokio::time::timeout(TIMEOUT, cli.list_groups(id));
        let lists = join_all(placement.machines.keys().map(list).collect::<Vec<_>>()).await;
        let groups: BTreeMap<_, _> =
            placement.groups().map(|(group, _)| (placement.name(group), group)).collect();
        let (mut up, mut leaders) = (BTreeMap::new(), Vec::new());
        for (id, list) in placement.machines.keys().zip(lists) {
            let Ok(Ok(nodes)) = list else { continue };
            // Another cluster may have taken over the address.
            if nodes.iter().any(|node| !groups.contains_key(&node.status.group)) {
                continue;
            }
            // A replica that has not started is not ready either.
            let assigned = placement.groups().filter(|(_, it)| it.replicas.contains(id));
            let ready = nodes.iter().filter(|node| node.is_ready());
            let ready: BTreeSet<_> = ready.map(|node| groups[&node.status.group]).collect();
            up.insert(id.clone(), assigned.filter(|(group, _)| !ready.contains(group)).count());
            for node in nodes.iter().filter(|node| node.status.is_leader()) {
                leaders.push((
                    node.status.term,
                    groups[&node.status.group],
                    id,
                    node.status.conf.peers().len(),
                ));
            }
        }
        // If two machines claim to lead a group, the later term wins.
        leaders.sort();
        let too_small = leaders.iter().filter(|it| it.3 < placement.placement.replicas.len());
        Self {
            up,
            under_replicated: too_small.map(|(_, group, ..)| *group).collect(),
            leaders: leaders.into_iter().map(|(_, group, id, _)| (group, id.clone())).collect(),
        }
    }

    /// Returns whether `machine` responded.
    pub fn is_up(&self, machine: &Endpoint) -> bool {
        self.up.contains_key(machine)
    }
}
