//! The phases in which the clients keep their full rate, so that the logs keep being compacted.
//!
//! When the faults end, every group must heal (`healing`). Then the plan's [`Shortage`] begins,
//! which must affect only the members that it concerns (`isolation`, `full_disk`). Afterwards,
//! the groups must heal again.

use std::sync::Arc;
use std::time::Duration;

use jraft_core::status::NodeStatus;

use crate::checks::Observation;
use crate::group::SimGroup;
use crate::plan::{Action, Callback, Shortage};
use crate::rng::SimRng;
use crate::workload::remote;
use crate::world::World;

const SECOND: u64 = 1_000_000_000;
/// All groups must have healed after this many election timeouts, plus [`NANOS_PER_TRANSFER`] for
/// each group.
const MAX_ELECTION_TIMEOUTS: u64 = 60;
/// The time allowed for one snapshot transfer. The groups of a node may need one each, in turn.
const NANOS_PER_TRANSFER: u64 = 5 * SECOND;
/// The interval between two evaluations of a condition.
const POLL_NANOS: u64 = SECOND / 10;
/// A duration that outlasts the phase, in microseconds.
const UNTIL_HEALED: u64 = 3_600_000_000;
/// The pause between the removal of a member and its next start, in which its space must be freed.
const REMOVAL_PAUSE: Duration = Duration::from_secs(12);

/// Runs the phases.
pub(super) fn run(world: &Arc<World>) {
    await_healing(world);
    let Some(shortage) = world.plan().shortage else { return };
    // A node with a corrupt disk would be a second fault. Guarantee: progress assumes a quorum that
    // "has working disks, and has not lost data".
    if !world.is_ok() || world.nodes.iter().any(|node| node.may_find_corruption()) {
        return;
    }
    world.observe(&Observation::FaultsResume);
    world.fault_counts.lock().increment(shortage.keyword());
    let mut rng = SimRng::new(world.executor.seed, "shortage");
    let node = rng.index(world.nodes.len());
    match shortage {
        Shortage::StalledDisk => {
            world.inject(&Action::StallDisk(node, UNTIL_HEALED));
            await_service(world, "a stalled disk", |_, other| other != node);
        }
        Shortage::StalledGroup => {
            let callback =
                rng.choose(&[Callback::Apply, Callback::Capture, Callback::Save, Callback::Save]);
            for node in 0..world.nodes.len() {
                stall_first_group(world, node, callback);
            }
            // The group needs some time to use up its share of the disk and the memory.
            world.run_for(rng.choose(&[2, 20]) * SECOND);
            await_service(world, "a stalled state machine", |group, _| group.number > 0);
        }
        Shortage::FullDisk => fill_and_free_disk(world, node, &mut rng),
        Shortage::AllDisksFull => {
            for node in 0..world.nodes.len() {
                world.inject(&Action::LimitFreeSpace(node, 0));
            }
            stall_all_snapshots(world);
            if world.plan().remote_clients > 0 {
                let until = world.executor.now() + 5 * SECOND;
                remote::start_full_disk_client(
                    &world.groups[0],
                    &world.transport,
                    world.plan(),
                    until,
                );
            }
            world.run_for(5 * SECOND);
        }
    }
    await_healing(world);
}

/// Stalls `callback` of the first group on `node`. A member with a database compacts its log after
/// a sync instead of a save, so that is stalled too.
fn stall_first_group(world: &Arc<World>, node: usize, callback: Callback) {
    world.inject(&Action::StallCallback(node, 0, callback, Some(UNTIL_HEALED)));
    if callback == Callback::Save && world.plan().on_disk {
        stall_first_group(world, node, Callback::Sync);
    }
}

fn stall_all_snapshots(world: &Arc<World>) {
    for node in 0..world.nodes.len() {
        stall_first_group(world, node, Callback::Save);
    }
}

/// Lets the first group fill the disk of `node`, and then destroys that member. The other members
/// of the node must resume without more space.
fn fill_and_free_disk(world: &Arc<World>, node: usize, rng: &mut SimRng) {
    let group = &world.groups[0];
    // The disk must be large enough for the groups that remain.
    let used: u64 = world.nodes[node].disk.files().iter().map(|(_, length)| length).sum();
    world.inject(&Action::LimitFreeSpace(node, used * rng.within(1, 3)));
    stall_first_group(world, node, Callback::Save);
    let is_full = |status: NodeStatus| status.disk_full.is_some();
    let has_filled = world.run_until(world.executor.now() + 20 * SECOND, |world| {
        world.all_groups(|group| group.node(node).is_some_and(|member| is_full(member.status())))
    });
    await_service(world, "a full disk", |_, other| other != node);
    world.end_stalls(node);

    // The first group must free enough space for the snapshots of the others, which have no
    // reserve.
    let log_bytes = |group: &Arc<SimGroup>| {
        group.node(node).map_or(0, |member| member.metrics().log.disk_bytes)
    };
    let is_largest = log_bytes(group) > world.groups[1..].iter().map(log_bytes).sum();
    if has_filled
        && is_largest
        && world.is_ok()
        && world.recreate_member(node, group, REMOVAL_PAUSE)
    {
        world.fault_counts.lock().increment("full disk freed");
        let others = &world.groups[1..];
        let mut has_resumed = vec![false; others.len()];
        let is_done = |_: &Arc<World>| {
            for (other, has_resumed) in others.iter().zip(&mut has_resumed) {
                *has_resumed |= other.node(node).is_some_and(|member| !is_full(member.status()));
            }
            !has_resumed.contains(&false)
        };
        world.await_or_fail(REMOVAL_PAUSE.as_nanos() as u64, is_done, || {
            format!("full_disk: node {node} rejects writes after its largest group was destroyed")
        });
    }
}

/// Ends all faults. Every member must then be ready, have its data, and keep up with its group.
fn await_healing(world: &Arc<World>) {
    if !world.is_ok() {
        return;
    }
    world.heal();
    // Each group is compared with its commit index at the previous evaluation.
    let mut committed = commit_indexes(world);
    let is_done = || {
        world.restart_down_nodes();
        let earlier = std::mem::replace(&mut committed, commit_indexes(world));
        let is_healed = |group: &SimGroup, node| {
            group.node(node).is_some_and(|member| {
                member.status().applied.0 >= earlier[group.number] && member.report().is_ready()
            }) && world.is_repaired(group, node)
        };
        world.all_groups(|group| {
            world.is_wiped_member_readmitted(group)
                && world.nodes_with_intact_disks().all(|node| is_healed(group, node))
        })
    };
    await_within_bound(world, is_done, "healing: not all members have healed under load");
}

/// Waits until the selected members have applied new entries, and their groups have served clients.
fn await_service(world: &Arc<World>, cause: &str, is_selected: impl Fn(&SimGroup, usize) -> bool) {
    const OPERATIONS: u64 = 4;
    let committed = commit_indexes(world);
    let successes: Vec<_> =
        world.groups.iter().map(|group| group.history.counts().succeeded).collect();
    let serves = |group: &SimGroup, node| {
        let Some(member) = group.node(node) else { return false };
        member.status().applied.0 >= committed[group.number] + OPERATIONS
            && group.history.counts().succeeded >= successes[group.number] + OPERATIONS
    };
    let is_done = || {
        world.all_groups(|group| {
            (0..world.nodes.len()).all(|node| !is_selected(group, node) || serves(group, node))
        })
    };
    await_within_bound(world, is_done, &format!("isolation: {cause} blocks other members"));
}

fn commit_indexes(world: &World) -> Vec<u64> {
    world.groups.iter().map(|group| group.checker.lock().facts.committed.len() as u64).collect()
}

fn await_within_bound(world: &Arc<World>, mut is_done: impl FnMut() -> bool, violation: &str) {
    let bound = MAX_ELECTION_TIMEOUTS * world.max_election_timeout().as_nanos() as u64
        + NANOS_PER_TRANSFER * world.groups.len() as u64;
    let mut next_poll = world.executor.now() + POLL_NANOS;
    let poll = |world: &Arc<World>| {
        if world.executor.now() < next_poll {
            return false;
        }
        next_poll = world.executor.now() + POLL_NANOS;
        is_done()
    };
    world.await_or_fail(bound, poll, || format!("{violation} within {} s", bound / SECOND));
}
