//! An optional final phase: a majority of the voters is killed, and `reset_peers` forces a
//! configuration that contains only the survivors. Then some of the killed members restart, and
//! must not depose the survivors' leader.
//!
//! All logs are equal when the phase starts, so no data is lost. The members that restart are only
//! a minority of the old configuration. If a majority restarted, it could elect its own leader and
//! form a second group.

use std::sync::Arc;

use jraft_core::status::Role;
use jraft_core::{Configuration, Term};

use crate::checks::Observation;
use crate::group::SimGroup;
use crate::plan::CrashMode;
use crate::rng::SimRng;
use crate::world::World;

/// The number of election timeouts to wait before forcing the configuration, and again after
/// restarting the killed members.
const ELECTION_TIMEOUTS_TO_WAIT: u64 = 10;
/// The time allowed for persisting the forced configuration.
const PERSIST_NANOS: u64 = 10_000_000;

/// Runs the phase, unless the plan's number of survivors is 0. The group must have converged.
pub(crate) fn run(world: &Arc<World>) {
    let voters = world.voter_count();
    let survivor_count = world.plan().survivors;
    // A survivor could lose its data when it restarts. Guarantee: the first leader after
    // `reset-peers` "needs all voters, with the data directories that they had then".
    let has_corrupt_node = (0..world.nodes.len())
        .any(|node| world.failed_to_start(node) || world.nodes[node].may_find_corruption());
    if survivor_count == 0 || has_corrupt_node || world.executor.violation().is_some() {
        return;
    }

    let first = SimRng::new(world.executor.seed, "who survives").index(voters);
    let order: Vec<usize> = (0..voters).map(|offset| (first + offset) % voters).collect();
    let (survivors, lost_nodes) = order.split_at(survivor_count);
    for node in (0..world.nodes.len()).filter(|node| !survivors.contains(node)) {
        world.crash(node, CrashMode::Kill);
    }
    wait_election_timeouts(world, ELECTION_TIMEOUTS_TO_WAIT);

    let voters_left = survivors.iter().map(|&node| world.peers()[node].clone()).collect();
    let conf = Configuration::new(voters_left, Vec::new());
    world.observe(&Observation::ForcedConfiguration { conf: &conf });
    for group in &world.groups {
        for &node in survivors {
            let conf = conf.clone();
            group.call(node, async |handle| drop(handle.reset_peers(conf).await));
        }
    }
    world.run_until(world.executor.now() + PERSIST_NANOS, /* is_done */ |_| false);

    // The forced configuration must survive a restart.
    for &node in survivors {
        world.crash(node, CrashMode::Kill);
    }
    for &node in survivors {
        world.ensure_running(node);
    }
    let has_leader =
        |world: &Arc<World>| world.all_groups(|group| converged_leader(group, survivors).is_some());
    if !world.await_or_fail(2 * world.election_and_commit_limit_nanos(), has_leader, || {
        "progress: the survivors did not recover".to_owned()
    }) {
        return;
    }

    // Count this phase in the run's statistics of injected faults.
    world.fault_counts.lock().increment("quorum lost");
    let leaders: Vec<_> =
        world.groups.iter().map(|group| converged_leader(group, survivors)).collect();
    // Restart the largest possible minority of the old configuration.
    for &node in &lost_nodes[..(voters - 1) / 2] {
        world.ensure_running(node);
    }
    wait_election_timeouts(world, ELECTION_TIMEOUTS_TO_WAIT);
    for (group, leader_before) in world.groups.iter().zip(leaders) {
        // A voluntary leadership transfer to a member of higher priority is not a violation.
        let leader_may_change =
            leader_before.is_some_and(|(leader, _)| world.might_transfer_for_priority(leader));
        if converged_leader(group, survivors) != leader_before && !leader_may_change {
            let state = group.describe();
            group.fail(format!("election_termination: a removed member deposed the leader of the survivors: {state}"));
        }
    }
}

fn wait_election_timeouts(world: &Arc<World>, timeouts: u64) {
    let nanos = timeouts * world.max_election_timeout().as_nanos() as u64;
    world.run_until(world.executor.now() + nanos, /* is_done */ |_| false);
}

/// Returns the leader and its term if `nodes` are the only voters, and their logs are equal and
/// fully committed.
fn converged_leader(group: &SimGroup, nodes: &[usize]) -> Option<(usize, Term)> {
    let optional_statuses = nodes.iter().map(|&node| Some((node, group.node(node)?.status())));
    let statuses: Vec<_> = optional_statuses.collect::<Option<_>>()?;
    let (leader, leader_status) =
        statuses.iter().find(|(_, status)| status.role == Role::Leader)?;
    let is_converged = statuses.iter().all(|(_, status)| {
        status.conf.peers().len() == nodes.len()
            && status.term == leader_status.term
            && status.last_log == leader_status.last_log
            && status.committed == leader_status.last_log.index
    });
    is_converged.then_some((*leader, leader_status.term))
}
