//! The last phase of some runs: most members are lost, and the others are told to go on without them. Then some of the lost ones return.
//!
//! All logs were equal before, so nothing is lost. Those who return are no majority of the old members: with one there would be two groups.

use std::sync::Arc;

use jraft_core::members::Configuration;
use jraft_core::status::Role;
use jraft_core::storage::Term;

use super::dice::Dice;
use super::plan::Death;
use super::run::{describe, is_up_to};
use super::world::World;
use crate::checks::Seen;

/// So many election timeouts pass until people give the others up, and as many while some of those are back.
const WHILE: u64 = 10;
/// After so many nanoseconds what they told the survivors is on the disks.
const WRITTEN: u64 = 5_000_000;

/// Runs the phase, if the plan has it. The group is at rest before.
pub(super) fn go_on(world: &Arc<World>) {
    let (voters, few) = (world.voters(), world.plan().survivors);
    let is_damaged = (0..world.nodes.len()).any(|node| world.is_refused(node));
    if few == 0 || is_damaged || world.hub.broken().is_some() {
        return;
    }
    let first = Dice::new(world.hub.seed, "who survives").place(voters);
    let order: Vec<usize> = (0..voters).map(|place| (first + place) % voters).collect();
    let (left, lost) = order.split_at(few);
    let others = (0..world.nodes.len()).filter(|node| !left.contains(node));
    others.for_each(|node| world.crash(node, Death::Kill));
    wait(world, WHILE);
    world.watch.see(&Seen::GoesOn);
    left.iter().for_each(|&node| world.give_others_up(node, left));
    world.run_until(world.hub.now() + WRITTEN, |_| false);
    // They must remember it.
    left.iter().for_each(|&node| world.crash(node, Death::Kill));
    left.iter().for_each(|&node| world.boot(node));
    let leads = |world: &Arc<World>| leader_of(world, left).is_some();
    if !is_up_to(world, 2 * world.patience(), leads, || "I-27: survivors do not go on".to_owned()) {
        return;
    }
    world.faults.lock().count("most members lost");
    let before = leader_of(world, left);
    lost[..(voters - 1) / 2].iter().for_each(|&node| world.boot(node));
    wait(world, WHILE);
    let may_change = before.is_some_and(|(leader, _)| world.may_hand_over(leader));
    if leader_of(world, left) != before && !may_change && world.hub.broken().is_none() {
        let state = describe(world);
        world.hub.fail(format!("I-28: who was given up ends the leadership of survivors: {state}"));
    }
}

fn wait(world: &Arc<World>, timeouts: u64) {
    let time = timeouts * world.election_timeout().as_nanos() as u64;
    world.run_until(world.hub.now() + time, |_| false);
}

/// The leader of these nodes and its term, if they are the members, and have equal logs.
fn leader_of(world: &World, nodes: &[usize]) -> Option<(usize, Term)> {
    let handles = nodes.iter().map(|&node| Some((node, world.watch.node(node)?.status())));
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
    fn give_others_up(&self, node: usize, left: &[usize]) {
        let Some((life, handle)) = self.hub.life(node).zip(self.watch.node(node)) else { return };
        let left = left.iter().map(|&node| self.peers()[node].clone()).collect();
        let conf = Configuration::new(left, Vec::new());
        let task = async move { drop(handle.reset_peers(conf).await) };
        self.hub.spawn(Some(life), "caller", Box::pin(task));
    }
}
