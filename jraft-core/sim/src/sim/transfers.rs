//! Leaders are asked to hand over: at any time by the plan, and at the end, when nothing can keep them from it.

use std::sync::Arc;
use std::time::Duration;

use jraft_core::PeerId;
use parking_lot::Mutex;

use super::dice::Dice;
use super::run::comes_to_rest;
use super::world::World;

/// How long a leader that is asked to hand over may try to.
const PATIENCE: Duration = Duration::from_secs(10);

impl World {
    /// Asks whoever leads to hand over to this node; and this node, if it leads, to the best follower.
    pub(super) fn ask_for_transfer(&self, to: usize) {
        for node in 0..self.nodes.len() {
            let known = self.hub.life(node).zip(self.watch.node(node));
            let Some((life, handle)) = known.filter(|(_, handle)| handle.is_leader()) else {
                continue;
            };
            let to = (to != node).then(|| self.peers()[to].clone());
            let task = async move { drop(handle.transfer_leadership(to, PATIENCE).await) };
            self.hub.spawn(Some(life), "caller", Box::pin(task));
        }
    }
}

/// The leader of a healthy group at rest hands over to any voter that should lead.
pub(super) fn hand_over(world: &Arc<World>) {
    let leads = |node: &usize| world.watch.node(*node).is_some_and(|handle| handle.is_leader());
    let Some(leader) = (0..world.voters()).find(leads) else { return };
    let should_lead = |node: &usize| {
        let is_up = *node != leader && world.watch.node(*node).is_some();
        is_up && world.peers()[*node].priority() != PeerId::PRIORITY_NEVER
    };
    let heirs: Vec<usize> = (0..world.voters()).filter(should_lead).collect();
    // One that hands over by itself may be about to.
    if heirs.is_empty() || world.may_hand_over(leader) {
        return;
    }
    let to = heirs[Dice::new(world.hub.seed, "heir").place(heirs.len())];
    let known = world.hub.life(leader).zip(world.watch.node(leader));
    let (Some((life, handle)), heir) = (known, world.peers()[to].clone()) else { return };
    let told = Arc::new(Mutex::new(None));
    let tell = Arc::clone(&told);
    let task = async move {
        *tell.lock() = Some(handle.transfer_leadership(Some(heir), PATIENCE).await);
    };
    world.hub.spawn(Some(life), "caller", Box::pin(task));
    let until = world.hub.now() + 2 * PATIENCE.as_nanos() as u64;
    world.run_until(until, |_| told.lock().is_some());
    let answer = told.lock().take();
    if !matches!(&answer, Some(Ok(_))) {
        world.hub.fail(format!("I-27: leader {leader} does not hand over to {to}: {answer:?}"));
    }
    comes_to_rest(world, 2 * world.patience());
}
