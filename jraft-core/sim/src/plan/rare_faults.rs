//! Adds faults and features to the plans of some seeds only.
//!
//! Each fault or feature uses its own random stream, so adding a new one does not change the plans
//! of the seeds that do not select it. The names of the streams are arbitrary, and must not change
//! (see `rng.rs`). Probabilities passed to `chance` are per mille, and event times are in
//! microseconds.

use super::DATA_DIR_PARTS;
use super::bolt_clients::add_bolt_clients;
use super::corruption::{add_file_corruptions, prevents_corruption};
use super::on_disk::enable_on_disk;
use super::snapshots::add_snapshots;
use super::steps::{add_steps, random_data_loss_time, random_fault_time};
use super::wall_clocks::{HOUR_MS, YEAR_MS, add_wall_clock_faults};
use super::{Action, Event, Plan};
use crate::rng::SimRng;

/// Adds the faults that the seed of `plan` selects.
pub(crate) fn add_rare_faults(plan: &mut Plan) {
    add_slow_uplink(plan);
    add_disk_stalls(plan);
    enable_snapshots(plan);
    add_corruption(plan);
    add_transfers(plan);
    add_disconnects(plan);
    add_membership_changes(plan);
    add_wipes(plan);
    add_stale_backups(plan);
    enable_leases(plan);
    assign_priorities(plan);
    emulate_sofajraft(plan);
    add_node_overrides(plan);
    enable_quorum_loss(plan);
    enable_restores(plan);
    add_node_failures(plan);
    add_foreign_requests(plan);
    enable_forwarding(plan);
    add_wall_clock_faults(plan);
    add_file_corruptions(plan);
    enable_id_abuse(plan);
    enable_watchers(plan);
    add_forwarding_clients(plan);
    enable_on_disk(plan);
    super::member_faults::add_member_faults(plan);
    add_bolt_clients(plan);
}

/// Saturates the leader's outgoing bandwidth, so that a request can take longer than the lease
/// duration to get its response.
fn add_slow_uplink(plan: &mut Plan) {
    let mut rng = SimRng::new(plan.seed, "slow lines");
    // The bandwidth below is calculated for the entries of one group.
    if plan.nodes < 2 || plan.groups > 1 || !rng.chance(80) {
        return;
    }
    let timeout = numeric_option(plan, "election_timeout_ms").unwrap_or(1000);
    plan.load.clients = 8;
    plan.load.payload = rng.choose(&[300, 1_000]);
    plan.load.think_time = (10_000, 40_000);
    plan.load.timeout_ms = 3_000;
    // Choose the bandwidth so that sending one entry to all followers takes a quarter or an eighth
    // of the election timeout.
    let entry_transfer_ms = timeout / rng.choose(&[4, 8]);
    plan.net.uplink =
        (plan.load.payload + OVERHEAD_BYTES) * (plan.nodes as u64 - 1) * 1000 / entry_transfer_ms;
    // With one shared connection, heartbeats and votes are queued behind entries.
    plan.net.shares_one_connection = rng.chance(500);
    // At this bandwidth, a request with several entries would take too long to send.
    plan.options.retain(|(name, _)| name != "raft.max_entries_size");
    plan.options.push(("raft.max_entries_size".to_owned(), "1".to_owned()));
}

/// The approximate size of an AppendEntries request with one entry, excluding `load.payload`.
const OVERHEAD_BYTES: u64 = 220;

/// Returns the value of a numeric option, if the plan sets it.
pub(super) fn numeric_option(plan: &Plan, name: &str) -> Option<u64> {
    let (_, value) = plan.options.iter().find(|(option_name, _)| option_name == name)?;
    value.parse().ok()
}

/// Calls [`add_snapshots`] for half of the plans.
fn enable_snapshots(plan: &mut Plan) {
    let mut rng = SimRng::new(plan.seed, "snapshots");
    if rng.chance(500) {
        add_snapshots(plan, &mut rng);
    }
}

/// Corrupts or deletes part of a data directory while its node is down. Only one node is affected,
/// since a quorum must stay intact.
fn add_corruption(plan: &mut Plan) {
    let mut rng = SimRng::new(plan.seed, "damage");
    if plan.nodes - plan.learners < 3 || plan.corrupts_disk() || !rng.chance(70) {
        return;
    }
    // The last part is the snapshot, which exists only if snapshots are enabled.
    let parts = if plan.snapshots { &DATA_DIR_PARTS[..] } else { &DATA_DIR_PARTS[..2] };
    let part = rng.choose(parts).to_owned();
    let at = rng.within(1_000_000, plan.fault_ms * 1000);
    let node = rng.index(plan.nodes);
    let fault = if rng.chance(500) {
        Action::FlipBit(node, part, rng.below(1 << 30))
    } else {
        Action::DeletePart(node, part)
    };
    // Also remove the faults of the preceding second, so that the node is likely to be running.
    plan.events.retain(|event| !prevents_corruption(event, node, at - 1_000_000..at + 600_000));
    let steps = vec![(0, Action::Stop(node)), (400_000, fault), (600_000, Action::Boot(node))];
    add_steps(plan, at, steps);
    plan.events.sort_by_key(|event| event.at);
}

/// Adds between 1 and 30 leadership transfers.
fn add_transfers(plan: &mut Plan) {
    let mut rng = SimRng::new(plan.seed, "transfers");
    if plan.nodes < 2 || !rng.chance(300) {
        return;
    }
    for _ in 0..rng.choose(&[1, 3, 10, 30]) {
        let at = random_fault_time(plan, &mut rng);
        let target = rng.index(plan.nodes);
        plan.events.push(Event { at, action: Action::Transfer(target) });
    }
    plan.events.sort_by_key(|event| event.at);
}

/// Adds between 1 and 100 events that each close the outgoing connections of one running node.
fn add_disconnects(plan: &mut Plan) {
    let mut rng = SimRng::new(plan.seed, "hang-ups");
    if plan.nodes < 2 || !rng.chance(300) {
        return;
    }
    for _ in 0..rng.choose(&[1, 10, 100]) {
        let at = random_fault_time(plan, &mut rng);
        let node = rng.index(plan.nodes);
        plan.events.push(Event { at, action: Action::Disconnect(node) });
    }
    plan.events.sort_by_key(|event| event.at);
}

/// Adds membership changes. Some nodes may start outside the group.
fn add_membership_changes(plan: &mut Plan) {
    let mut rng = SimRng::new(plan.seed, "members");
    // With this probability, about a third of all plans change their membership.
    if plan.nodes < 3 || plan.corrupts_disk() || !rng.chance(450) {
        return;
    }
    if rng.chance(400) {
        plan.non_members = rng.within(1, plan.nodes as u64 - 1) as usize;
    }
    let changes = rng.choose(&[2, 6, 20, 60]);
    add_random_configurations(plan, changes, &mut rng);
}

/// Adds one membership change per 100 ms on average, and removes the faults that destroy data. Most
/// of the changes succeed, unless there are many other faults.
pub(crate) fn add_continuous_membership_changes(plan: &mut Plan) {
    plan.events.retain(|event| !loses_data(&event.action));
    if plan.nodes >= 3 {
        let mut rng = SimRng::new(plan.seed, "many changes");
        add_random_configurations(plan, plan.fault_ms / 100, &mut rng);
    }
}

/// Returns whether `action` may destroy a node's data.
const fn loses_data(action: &Action) -> bool {
    action.corrupts_disk() || action.replaces_data() && !matches!(action, Action::Backup(_))
}

fn add_random_configurations(plan: &mut Plan, changes: u64, rng: &mut SimRng) {
    // Use the default memory limit: with a tiny one, a new member needs minutes to catch up.
    plan.options.retain(|(name, _)| name != "raft.max_logs_in_memory_bytes");
    for _ in 0..changes {
        let at = random_fault_time(plan, rng);
        let mut voters = Vec::new();
        let mut learners = Vec::new();
        for node in 0..plan.nodes {
            match rng.below(5) {
                0 => {}
                1 => learners.push(node),
                _ => voters.push(node),
            }
        }
        if voters.is_empty() {
            voters = std::mem::take(&mut learners);
        }
        if !voters.is_empty() {
            plan.events.push(Event { at, action: Action::Members(voters, learners) });
        }
    }
    plan.events.sort_by_key(|event| event.at);
}

/// Wipes the disks of members, which restart under the same ID.
fn add_wipes(plan: &mut Plan) {
    let mut rng = SimRng::new(plan.seed, "emptied");
    let voters = plan.nodes - plan.learners;
    // The voters that are not wiped must still form a quorum, so every configuration needs at least
    // three voters.
    if voters < 3
        || plan.corrupts_disk()
        || plan.is_fsync_off()
        || plan.non_members > 0
        || !rng.chance(700)
    {
        return;
    }
    plan.events.retain(|event| match &event.action {
        Action::Members(voters, _) => voters.len() > 2,
        _ => true,
    });
    for _ in 0..rng.choose(&[1, 1, 4, 12]) {
        let at = random_data_loss_time(plan, &mut rng);
        let node = rng.index(voters);
        plan.events.push(Event { at, action: Action::Wipe(node) });
    }
    plan.events.sort_by_key(|event| event.at);
}

/// Backs up the data directories of all voters. After the fault phase, one of these backups, which
/// is stale by then, is restored.
fn add_stale_backups(plan: &mut Plan) {
    let mut rng = SimRng::new(plan.seed, "old copies");
    let voters = plan.nodes - plan.learners;
    if voters < 3 || plan.corrupts_disk() || !rng.chance(100) {
        return;
    }
    let at = random_data_loss_time(plan, &mut rng);
    plan.events.extend((0..voters).map(|node| Event { at, action: Action::Backup(node) }));
    plan.events.sort_by_key(|event| event.at);
}

/// Enables lease reads, and limits clock faults to what leases tolerate.
fn enable_leases(plan: &mut Plan) {
    if !plan.load.read_index || !SimRng::new(plan.seed, "leases").chance(400) {
        return;
    }
    plan.options.push(("raft.read_only_options".to_owned(), "lease_based".to_owned()));
    let clamp_drift = |drift: i64| drift.clamp(-MAX_LEASE_DRIFT, MAX_LEASE_DRIFT);
    for drift in &mut plan.drifts {
        *drift = clamp_drift(*drift);
    }
    plan.events.retain(|event| !matches!(event.action, Action::ClockJump(..)));
    for event in &mut plan.events {
        if let Action::Drift(_, drift) = &mut event.action {
            *drift = clamp_drift(*drift);
        }
    }
}

/// Assigns election priorities. Some or all members may get priority 0, with which a node becomes
/// leader only as a last resort. The value -1 means that the node has no priority.
fn assign_priorities(plan: &mut Plan) {
    let mut rng = SimRng::new(plan.seed, "priorities");
    if plan.nodes < 2 || !rng.chance(300) {
        return;
    }
    let choices =
        rng.choose(&[&[100, 50, 0][..], &[100, 0], &[100, 50, 20, 10], &[100, -1, 0], &[0]]);
    plan.priorities = (0..plan.nodes).map(|_| rng.choose(choices)).collect();
    if rng.chance(400) {
        plan.options.push(("raft.prefer_higher_priority".to_owned(), "true".to_owned()));
    }
}

/// Makes some or all members emulate SOFAJRaft.
fn emulate_sofajraft(plan: &mut Plan) {
    let mut rng = SimRng::new(plan.seed, "plain");
    if plan.nodes < 2 || !rng.chance(100) {
        return;
    }
    plan.sofajraft = (0..plan.nodes).filter(|_| rng.chance(500)).collect();
    // SOFAJRaft counts a member that has lost its data towards the quorum, which is unsafe. Remove
    // the wipes, corruptions and stale backups, because they would cause violations.
    plan.events.retain(|event| !event.action.corrupts_disk() && !event.action.replaces_data());
}

/// Overrides options on individual nodes, so that the members' options differ.
fn add_node_overrides(plan: &mut Plan) {
    let mut rng = SimRng::new(plan.seed, "own options");
    if plan.nodes < 2 || !rng.chance(150) {
        return;
    }
    let timeout = numeric_option(plan, "election_timeout_ms").unwrap_or(1000);
    // Only `enable_leases` sets this option, so its presence means that leases are enabled.
    let has_leases = plan.options.iter().any(|(name, _)| name == "raft.read_only_options");
    for node in 0..plan.nodes {
        let mut set =
            |name: &str, value: &str| plan.node_overrides.push((node, name.into(), value.into()));
        if rng.chance(500) {
            let longer_timeout = timeout * rng.choose(&[5, 6, 8]) / 4;
            set("election_timeout_ms", &longer_timeout.to_string());
        }
        if rng.chance(300) {
            set("raft.max_entries_size", &rng.choose(&[1, 5]).to_string());
        }
        if rng.chance(300) {
            set("raft.replicator_pipeline", "false");
        }
        if has_leases && rng.chance(500) {
            set("raft.read_only_options", "safe");
        }
    }
}

/// Enables the final phase of a run, in which a majority of the voters is lost permanently.
fn enable_quorum_loss(plan: &mut Plan) {
    let mut rng = SimRng::new(plan.seed, "survivors");
    let voters = plan.nodes - plan.learners;
    if voters > 2 && plan.sofajraft.is_empty() && rng.chance(100) {
        plan.survivors = rng.within(1, (voters as u64 - 1) / 2) as usize;
    }
}

/// Enables the phase after the shutdown, in which an operator restores backups and old disks.
fn enable_restores(plan: &mut Plan) {
    let mut rng = SimRng::new(plan.seed, "restores");
    if plan.nodes > 1 && rng.chance(100) {
        plan.restore_steps = rng.within(5, 30) as usize;
    }
}

/// Adds disk read errors and state machine failures, each of which affects one member.
fn add_node_failures(plan: &mut Plan) {
    let mut rng = SimRng::new(plan.seed, "failures of one");
    if !rng.chance(100) {
        return;
    }
    for _ in 0..rng.choose(&[1, 3, 8]) {
        let at = random_fault_time(plan, &mut rng);
        let node = rng.index(plan.nodes);
        // Either the state machine fails, with a panic (`true`) or an error (`false`), or the n-th
        // disk read after the event fails.
        let action = match rng.below(4) {
            0 => Action::FailStateMachine(node, true),
            1 => Action::FailStateMachine(node, false),
            _ => Action::FailRead(node, rng.choose(&[1, 2, 5, 20])),
        };
        let restart_at = at + rng.choose(&[400_000, 1_000_000, 3_000_000]);
        plan.events.push(Event { at, action });
        plan.events.push(Event { at: restart_at, action: Action::Boot(node) });
    }
    plan.events.sort_by_key(|event| event.at);
}

/// Adds requests from another group with the same name.
fn add_foreign_requests(plan: &mut Plan) {
    let mut rng = SimRng::new(plan.seed, "another group");
    if !rng.chance(100) {
        return;
    }
    for _ in 0..rng.choose(&[1, 5, 20]) {
        let at = random_fault_time(plan, &mut rng);
        let node = rng.index(plan.nodes);
        plan.events.push(Event { at, action: Action::ForeignGroup(node) });
    }
    plan.events.sort_by_key(|event| event.at);
}

/// Enables the forwarding of proposals to the leader in about a third of the plans. Some of these
/// plans also skew the wall clock of one voter.
fn enable_forwarding(plan: &mut Plan) {
    // A member that emulates SOFAJRaft does not support forwarding.
    if !plan.sofajraft.is_empty() || !SimRng::new(plan.seed, "routed").chance(360) {
        return;
    }
    plan.use_forwarding();
    let mut rng = SimRng::new(plan.seed, "dates");
    let voters = plan.nodes - plan.learners;
    if voters < 3 || plan.changes_members() || !rng.chance(300) {
        return;
    }
    // Skew only one node's clock: the group time (the replicated clock) must tolerate that.
    let node = rng.index(voters);
    for _ in 0..rng.choose(&[1, 1, 3]) {
        let at = random_fault_time(plan, &mut rng);
        let action = Action::SkewWallClock(node, rng.choose(&[HOUR_MS, -HOUR_MS, 63 * YEAR_MS]));
        plan.events.push(Event { at, action });
    }
    plan.events.sort_by_key(|event| event.at);
}

/// Adds a client that misuses request IDs to some forwarding groups. Its floods would saturate a
/// slow uplink.
fn enable_id_abuse(plan: &mut Plan) {
    let mut rng = SimRng::new(plan.seed, "request ID abuse");
    plan.id_abuse = plan.forwarding && plan.net.uplink == 0 && rng.chance(300);
}

/// Enables watches in half of the forwarding groups. If the load is light, the fault phase may end
/// with a long outage of one member, during which the watches on that member must fail
/// (`bounded_watch`).
fn enable_watchers(plan: &mut Plan) {
    const OUTAGE_MS: u64 = 40_000;
    let mut rng = SimRng::new(plan.seed, "watchers");
    plan.watchers = plan.forwarding && rng.chance(500);
    let (min_think_time, _) = plan.load.think_time;
    let has_light_load = min_think_time >= 20_000 && !plan.id_abuse;
    if !plan.watchers || plan.nodes < 3 || !has_light_load || !rng.chance(400) {
        return;
    }
    let at = plan.fault_ms * 1000;
    let node = rng.index(plan.nodes);
    let stall = Action::StallDisk(node, OUTAGE_MS * 1000);
    let action = if rng.chance(500) { Action::Isolate(node) } else { stall };
    plan.events.push(Event { at, action });
    plan.events.sort_by_key(|event| event.at);
    plan.fault_ms += OUTAGE_MS;
}

/// Adds a pipelining client, remote clients, and members without support for batches to some
/// forwarding groups. The extra clients would saturate a slow uplink.
fn add_forwarding_clients(plan: &mut Plan) {
    let mut rng = SimRng::new(plan.seed, "forwarding clients");
    if !plan.forwarding || plan.net.uplink > 0 {
        return;
    }
    plan.pipelining = rng.chance(600);
    // `add_bolt_clients` adds those of the other plans.
    if rng.chance(600) && !plan.real_transport {
        plan.remote_clients = rng.choose(&[1, 2]);
    }
}

/// The maximum clock drift with lease reads, in parts per million. A leader uses only 90% of the
/// lease that it was granted, so clock rates may differ by a factor of up to 1/0.9 = 1.111. With a
/// drift of 5% in opposite directions, they differ by 1.05/0.95 = 1.105.
const MAX_LEASE_DRIFT: i64 = 50_000;

/// Stalls the disk of one node, or of all nodes at once.
fn add_disk_stalls(plan: &mut Plan) {
    let mut rng = SimRng::new(plan.seed, "hung disks");
    if !rng.chance(80) {
        return;
    }
    for _ in 0..rng.within(1, 4) {
        let at = random_fault_time(plan, &mut rng);
        let micros = rng.choose(&[20_000, 300_000, 3_000_000, 60_000_000]);
        let stalls_all = rng.chance(300);
        let stalled_node = rng.index(plan.nodes);
        let nodes = (0..plan.nodes).filter(|&node| stalls_all || node == stalled_node);
        plan.events.extend(nodes.map(|node| Event { at, action: Action::StallDisk(node, micros) }));
    }
    plan.events.sort_by_key(|event| event.at);
}
