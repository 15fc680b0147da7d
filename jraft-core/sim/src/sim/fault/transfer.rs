//! Leadership transfers. While faults are being injected, a transfer is allowed to fail. At the end
//! of a run, the group is healthy and [`check_transfer`] requests one more transfer, which must
//! succeed.

use std::sync::Arc;
use std::time::Duration;

use jraft_core::PeerId;
use parking_lot::Mutex;

use crate::sim::rng::SimRng;
use crate::sim::run::await_convergence;
use crate::sim::world::World;

/// The timeout of a leadership transfer.
const TRANSFER_TIMEOUT: Duration = Duration::from_secs(10);

impl World {
    /// Asks every node that considers itself leader to transfer leadership to node `to`. If `to`
    /// considers itself leader, it is asked to transfer leadership to a follower of its choice.
    pub(crate) fn request_transfer(&self, to: usize) {
        for node in 0..self.nodes.len() {
            let process = self.executor.pid(node).zip(self.observer.node(node));
            let Some((pid, handle)) = process.filter(|(_, handle)| handle.is_leader()) else {
                continue;
            };
            let to = (to != node).then(|| self.peers()[to].clone());
            let task = async move { drop(handle.transfer_leadership(to, TRANSFER_TIMEOUT).await) };
            self.executor.spawn(Some(pid), "caller", Box::pin(task));
        }
    }
}

/// Checks that the leader of a converged group can transfer leadership to a random voter (part of
/// invariant `progress`). Voters with priority 0 are not chosen.
pub(crate) fn check_transfer(world: &Arc<World>) {
    let is_leader =
        |node: &usize| world.observer.node(*node).is_some_and(|handle| handle.is_leader());
    let Some(leader) = (0..world.voter_count()).find(is_leader) else { return };
    let is_eligible = |node: &usize| {
        let is_running_follower = *node != leader && world.observer.node(*node).is_some();
        is_running_follower && world.peers()[*node].priority() != PeerId::PRIORITY_NEVER
    };
    let targets: Vec<usize> = (0..world.voter_count()).filter(is_eligible).collect();
    // Skip the check if the leader might start a transfer of its own, which would interfere.
    if targets.is_empty() || world.might_transfer_for_priority(leader) {
        return;
    }
    // The name of the random stream is arbitrary, and must not change (see `rng.rs`).
    let to = targets[SimRng::new(world.executor.seed, "heir").index(targets.len())];
    let process = world.executor.pid(leader).zip(world.observer.node(leader));
    let (Some((pid, handle)), target) = (process, world.peers()[to].clone()) else { return };
    let result = Arc::new(Mutex::new(None));
    let slot = Arc::clone(&result);
    let task = async move {
        *slot.lock() = Some(handle.transfer_leadership(Some(target), TRANSFER_TIMEOUT).await);
    };
    world.executor.spawn(Some(pid), "caller", Box::pin(task));
    let deadline = world.executor.now() + 2 * TRANSFER_TIMEOUT.as_nanos() as u64;
    world.run_until(deadline, |_| result.lock().is_some());
    let response = result.lock().take();
    if !matches!(&response, Some(Ok(_))) {
        world.executor.fail(format!(
            "progress: the transfer from leader {leader} to node {to} failed: {response:?}"
        ));
    }
    await_convergence(world, 2 * world.election_and_commit_limit_nanos());
}
