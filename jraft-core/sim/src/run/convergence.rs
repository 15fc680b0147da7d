//! Waits until the members of each group have the same log and the same state.

use std::sync::Arc;

use jraft_core::LogIndex;
use jraft_core::status::Role;

use crate::checks::disk_log::DiskLog;
use crate::group::SimGroup;
use crate::world::World;

/// Runs until all groups have converged. Returns `false` after a violation, or if `timeout`
/// nanoseconds elapse without any member applying an entry.
pub fn await_convergence(world: &Arc<World>, timeout: u64) -> bool {
    let applied_sum = || {
        let members =
            world.groups.iter().flat_map(|it| (0..world.nodes.len()).map(|node| it.node(node)));
        members.flatten().map(|node| node.status().applied.0).sum::<u64>()
    };
    // A node can apply committed entries before it has persisted them itself. Therefore, also wait
    // until the logs on disk are equal.
    let is_done = |world: &Arc<World>| {
        let was_idle = world
            .all_groups(|it| it.history.all_clients_finished() && !it.has_requests_in_flight())
            && world
                .all_groups(|it| is_converged(world, it) && check_same_state(world, it).is_ok());
        world.restart_down_nodes();
        was_idle
    };
    while world.is_ok() {
        let applied_before = applied_sum();
        if world.run_until(world.executor.now() + timeout, is_done) {
            return true;
        }
        if applied_sum() <= applied_before {
            break;
        }
    }
    false
}

/// Returns whether there is one leader, and all nodes have committed and applied the same log.
pub fn is_converged(world: &World, group: &SimGroup) -> bool {
    let mut leaders = 0;
    let mut last_log_id = None;
    for node in world.nodes_with_intact_disks() {
        let Some(handle) = group.node(node) else { return false };
        let status = handle.status();
        leaders += u32::from(status.role == Role::Leader);
        let is_caught_up =
            status.committed == status.last_log.index && status.applied == status.committed;
        // If the state machine has scheduled a wakeup (`alarm`), the leader will append one more
        // entry to trigger it, so the log is not final yet.
        let is_caught_up = is_caught_up && !group.members[node].machine_state.lock().alarm.is_set();
        if !is_caught_up || *last_log_id.get_or_insert(status.last_log) != status.last_log {
            return false;
        }
    }
    leaders == 1 && last_log_id.is_some_and(|last_log_id| last_log_id.index > LogIndex::ZERO)
}

/// Checks that all nodes have the same state and the same log on disk (`progress`).
pub(super) fn check_same_state(world: &World, group: &SimGroup) -> Result<(), String> {
    let mut first = None;
    for node in world.nodes_with_intact_disks() {
        let machine_state = group.members[node].machine_state.lock().clone();
        let mut durability = group.members[node].durability.lock();
        let is_durability_guaranteed = group.checker.lock().facts.guarantees_durability();
        let log = if is_durability_guaranteed {
            let log = durability.durable_log();
            DiskLog::new(log.first, log.fingerprints.to_vec())
        } else {
            durability.written_log()
        };
        drop(durability);
        match &first {
            None => first = Some((node, machine_state, log)),
            Some((other, state, entries)) => {
                if *state != machine_state {
                    return Err(format!(
                        "progress: nodes {other} and {node} have different states"
                    ));
                }
                if let Some(index) = entries.as_slice().first_differing_index(log.as_slice()) {
                    let (a, b) = (entries.as_slice().get(index), log.as_slice().get(index));
                    return Err(format!(
                        "progress: the logs of {other} and {node} differ on disk: {a:?}, {b:?}"
                    ));
                }
            }
        }
    }
    Ok(())
}
