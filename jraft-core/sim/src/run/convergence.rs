//! Waits until the members of each group have the same log and the same state.

use std::sync::Arc;

use jraft_core::LogIndex;
use jraft_core::status::{NodeStatus, Role};

use crate::checks::disk_log::DiskLog;
use crate::group::SimGroup;
use crate::world::World;

/// The time allowed for one AppendEntries request on a healed network: a round trip of at most
/// 2 ms, an fsync, and a margin for the scheduler.
const NANOS_PER_REQUEST: u64 = 5_000_000;
/// An upper bound for the size of an entry without its padding, in bytes.
const ENTRY_OVERHEAD_BYTES: u64 = 128;
/// What the evaluation adds to that: the reply, and the writes in place of the command.
const EVALUATION_OVERHEAD_BYTES: u64 = 96;
/// An upper bound for the size of the simulated state in a snapshot, most of which is padding.
const SNAPSHOT_STATE_BYTES: u64 = 7_000;
/// What an entry can add to a snapshot: its request ID and its reply.
const SNAPSHOT_BYTES_PER_ENTRY: u64 = 64;

/// Runs until all groups have converged. Returns `false` after a violation, or if they need more
/// than `timeout` nanoseconds in addition to the time for their lag.
pub fn await_convergence(world: &Arc<World>, timeout: u64) -> bool {
    // A node can apply committed entries before it has persisted them itself. Therefore, also wait
    // until the logs on disk are equal.
    let is_done = |world: &Arc<World>| {
        let have_clients_finished = world.all_groups(|group| {
            group.history.all_clients_finished() && !group.has_requests_in_flight()
        });
        let was_idle = have_clients_finished
            && world.all_groups(|group| {
                is_converged(world, group) && check_same_state(world, group).is_ok()
            });
        world.restart_down_nodes();
        was_idle
    };
    let deadline = world.executor.now() + timeout + catch_up_nanos(world);
    world.is_ok() && world.run_until(deadline, is_done)
}

/// Returns the time in which the members must receive the entries that they lack now, in
/// nanoseconds. It assumes that the faults have ended, and that one request is in flight at a time.
pub(crate) fn catch_up_nanos(world: &World) -> u64 {
    let plan = world.plan();
    let options = &world.options().raft;
    let evaluation_bytes = if plan.on_disk { EVALUATION_OVERHEAD_BYTES } else { 0 };
    let entry_bytes = ENTRY_OVERHEAD_BYTES + evaluation_bytes + plan.load.payload;
    let entries_per_body = u64::from(options.max_body_size) / entry_bytes;
    let entries_per_request = entries_per_body.clamp(1, options.max_entries_size.into());

    let entries: u64 = world.groups.iter().map(|group| missing_entries(world, group)).sum();
    let round_trips = entries.div_ceil(entries_per_request) * NANOS_PER_REQUEST;
    // A bandwidth of 0 is unlimited.
    let transmission = (entries * entry_bytes * 1_000_000_000).checked_div(plan.net.uplink);
    round_trips + transmission.unwrap_or(0) + throttled_transfer_nanos(world)
}

/// Returns the time that the option `snapshot_bytes_per_sec` adds, if each member of a group that
/// lags needs a snapshot. All transfers of a node share that rate.
fn throttled_transfer_nanos(world: &World) -> u64 {
    let mut bytes = 0;
    for group in world.groups.iter().filter(|group| missing_entries(world, group) > 0) {
        let committed = group.checker.lock().facts.committed.len() as u64;
        let followers = world.nodes.len() as u64 - 1;
        bytes += followers * (SNAPSHOT_STATE_BYTES + committed * SNAPSHOT_BYTES_PER_ENTRY);
    }
    // A rate of 0 is unlimited.
    let rate = world.plan().threshold("snapshot_bytes_per_sec", 0);
    (bytes * 1_000_000_000).checked_div(rate).unwrap_or(0)
}

/// Returns how many entries the members of `group` have yet to apply, in total. A member that is
/// down may lack all of them.
fn missing_entries(world: &World, group: &SimGroup) -> u64 {
    let statuses: Vec<Option<NodeStatus>> =
        (0..world.nodes.len()).map(|node| group.node(node).map(|member| member.status())).collect();
    let committed = group.checker.lock().facts.committed.len() as u64;
    let last_indexes = statuses.iter().flatten().map(|status| status.last_log.index.0);
    let last_index = last_indexes.fold(committed, u64::max);
    let applied_indexes =
        statuses.iter().map(|status| status.as_ref().map_or(0, |status| status.applied.0));
    applied_indexes.map(|applied| last_index.saturating_sub(applied)).sum()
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
                    let expected = entries.as_slice().get(index);
                    let actual = log.as_slice().get(index);
                    return Err(format!(
                        "progress: the logs of {other} and {node} differ on disk: {expected:?}, \
                         {actual:?}"
                    ));
                }
            }
        }
    }
    Ok(())
}
