//! The last phase of some runs: most members are lost, and the others are told to go on without them. Then some of the lost ones return.
//!
//! All logs were equal before, so nothing is lost. Those who return are no majority of the old members: with one there would be two groups.

use std::sync::Arc;

use jraft_core::members::Configuration;
use jraft_core::status::Role;
use jraft_core::storage::Term;

use super::{await_or_fail, describe};
use crate::checks::Seen;
use crate::sim::plan::CrashMode;
use crate::sim::rng::SimRng;
use crate::sim::world::World;

/// So many election timeouts pass until people give the others up, and as many while some of those are back.
const WAIT_TIMEOUTS: u64 = 10;
/// After so many nanoseconds what they told the survivors is on the disks.
const PERSIST_NANOS: u64 = 5_000_000;

/// Runs the phase, if the plan has it. The group is at rest before.
pub(crate) fn run(world: &Arc<World>) {
    let (voters, count) = (world.voters(), world.plan().survivors);
    let is_damaged = (0..world.nodes.len()).any(|node| world.failed_to_start(node));
    if count == 0 || is_damaged || world.executor.violation().is_some() {
        return;
    }
    let first = SimRng::new(world.executor.seed, "who survives").index(voters);
    let order: Vec<usize> = (0..voters).map(|place| (first + place) % voters).collect();
    let (survivors, lost) = order.split_at(count);
    let others = (0..world.nodes.len()).filter(|node| !survivors.contains(node));
    others.for_each(|node| world.crash(node, CrashMode::Kill));
    wait(world, WAIT_TIMEOUTS);
    world.observer.see(&Seen::GoesOn);
    survivors.iter().for_each(|&node| world.force_configuration(node, survivors));
    world.run_until(world.executor.now() + PERSIST_NANOS, |_| false);
    // They must remember it.
    survivors.iter().for_each(|&node| world.crash(node, CrashMode::Kill));
    survivors.iter().for_each(|&node| world.boot(node));
    let leads = |world: &Arc<World>| leader_of(world, survivors).is_some();
    if !await_or_fail(world, 2 * world.election_bound(), leads, || {
        "I-27: survivors do not go on".to_owned()
    }) {
        return;
    }
    world.faults.lock().count("most members lost");
    let before = leader_of(world, survivors);
    lost[..(voters - 1) / 2].iter().for_each(|&node| world.boot(node));
    wait(world, WAIT_TIMEOUTS);
    let may_change = before.is_some_and(|(leader, _)| world.may_transfer(leader));
    if leader_of(world, survivors) != before && !may_change && world.executor.violation().is_none()
    {
        let state = describe(world);
        world
            .executor
            .fail(format!("I-28: who was given up ends the leadership of survivors: {state}"));
    }
}

fn wait(world: &Arc<World>, timeouts: u64) {
    let time = timeouts * world.election_timeout().as_nanos() as u64;
    world.run_until(world.executor.now() + time, |_| false);
}

/// The leader of these nodes and its term, if they are the members, and have equal logs.
fn leader_of(world: &World, nodes: &[usize]) -> Option<(usize, Term)> {
    let handles = nodes.iter().map(|&node| Some((node, world.observer.node(node)?.status())));
    let all: Vec<_> = handles.collect::<Option<_>>()?;
    let (leader, leads) = all.iter().find(|(_, status)| status.role == Role::Leader)?;
    let agree = all.iter().all(|(_, status)| {
        status.conf.peers().len() == nodes.len()
            && status.term == leads.term
            && status.last_log == leads.last_log
            && status.committed == leads.last_log.index
    });
    agree.then_some((*leader, leads.term))
}

impl World {
    /// Tells a node that only these are members.
    fn force_configuration(&self, node: usize, survivors: &[usize]) {
        let Some((pid, handle)) = self.executor.pid(node).zip(self.observer.node(node)) else {
            return;
        };
        let survivors = survivors.iter().map(|&node| self.peers()[node].clone()).collect();
        let conf = Configuration::new(survivors, Vec::new());
        let task = async move { drop(handle.reset_peers(conf).await) };
        self.executor.spawn(Some(pid), "caller", Box::pin(task));
    }
}
