//! Leadership transfers. While faults are being injected, a transfer is allowed to fail. At the end
//! of a run, the group is healthy and [`check_transfer`] requests one more transfer, which must
//! succeed.

use std::sync::Arc;
use std::time::Duration;

use jraft_core::PeerId;
use parking_lot::Mutex;

use crate::group::SimGroup;
use crate::rng::SimRng;
use crate::world::World;

/// The timeout of a leadership transfer.
const TRANSFER_TIMEOUT: Duration = Duration::from_secs(10);

impl World {
    /// Asks every node that considers itself leader to transfer leadership to node `to`. If `to`
    /// considers itself leader, it is asked to transfer leadership to a follower of its choice.
    pub(crate) fn request_transfer(&self, to: usize) {
        for group in &self.groups {
            for leader in group.leaders() {
                let to = (to != leader).then(|| self.peers()[to].clone());
                group.call(leader, async |node| {
                    drop(node.transfer_leadership(to, TRANSFER_TIMEOUT).await)
                });
            }
        }
    }
}

/// Checks that the leader of a converged group can transfer leadership to a random voter (part of
/// invariant `progress`). Voters with priority 0 are not chosen.
pub(crate) fn check_transfer(world: &Arc<World>, group: &SimGroup) {
    let Some(leader) = group.leaders().next() else { return };
    let is_eligible = |node: &usize| {
        let is_running_follower = *node != leader && group.node(*node).is_some();
        is_running_follower && world.peers()[*node].priority() != PeerId::PRIORITY_NEVER
    };
    let targets: Vec<usize> = (0..world.voter_count()).filter(is_eligible).collect();
    // Skip the check if the leader might start a transfer of its own, which would interfere.
    if targets.is_empty() || world.might_transfer_for_priority(leader) || !world.is_ok() {
        return;
    }

    // The name of the random stream is arbitrary, and must not change (see `rng.rs`).
    let to = targets[SimRng::new(group.seed, "heir").index(targets.len())];
    let target = world.peers()[to].clone();
    let result = Arc::new(Mutex::new(None));
    let slot = Arc::clone(&result);
    group.call(leader, async move |node| {
        *slot.lock() = Some(node.transfer_leadership(Some(target), TRANSFER_TIMEOUT).await);
    });
    let deadline = world.executor.now() + 2 * TRANSFER_TIMEOUT.as_nanos() as u64;
    world.run_until(deadline, |_| result.lock().is_some());
    let response = result.lock().take();

    // A member that must save a snapshot before it accepts entries declines to lead. Guarantee:
    // "The group elects a leader and commits" assumes "working disks".
    let may_decline = group.node(to).is_some_and(|node| node.status().disk_full.is_some());
    if !matches!(&response, Some(Ok(_))) && !may_decline {
        group.fail(format!(
            "progress: the transfer from leader {leader} to node {to} failed: {response:?}"
        ));
    }
}
