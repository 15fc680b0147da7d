//! Turns a plan into one whose groups have a database, and adds the faults of databases.
//!
//! The argument of `chance` is a probability per mille, and event times are in microseconds.

use super::options::{QUEUE_THRESHOLD, ROOM_THRESHOLD, ROUND_THRESHOLDS};
use super::snapshots::add_snapshots;
use super::steps::{add_with_restart, random_data_loss_time, random_fault_time};
use super::{Action, Callback, CrashMode, Event, Plan};
use crate::fault::points::{ROUND_POINTS, SNAPSHOT_POINTS, SYNC_POINTS};
use crate::rng::SimRng;

/// Moves the state to disk in a third of the plans that have snapshots and fsync. The other plans
/// are not changed.
pub(super) fn enable_on_disk(plan: &mut Plan) {
    if plan.snapshots && !plan.is_fsync_off() && SimRng::new(plan.seed, "on disk").chance(333) {
        move_state_to_disk(plan);
    }
}

/// Gives the groups of `plan` a database, unless they have one or a member runs SOFAJRaft.
pub fn move_state_to_disk(plan: &mut Plan) {
    if plan.on_disk || !plan.sofajraft.is_empty() {
        return;
    }
    plan.use_forwarding();
    plan.on_disk = true;
    let rng = &mut SimRng::new(plan.seed, "database faults");
    plan.options.retain(|(name, _)| name != "raft.sync");
    if !plan.snapshots && rng.chance(950) {
        add_snapshots(plan, rng);
    }

    for _ in 0..rng.choose(&[0, 2, 6]) {
        let at = random_fault_time(plan, rng);
        let node = rng.index(plan.nodes);
        if rng.chance(150) {
            add_with_restart(plan, rng, at, Action::FailDatabaseSync(node));
        } else {
            add_crash(plan, rng, at, node, &SYNC_POINTS);
        }
    }

    if tolerates_database_loss(plan) && rng.chance(700) {
        add_database_losses(plan, rng);
        for _ in 0..rng.choose(&[0, 1, 3]) {
            let at = random_data_loss_time(plan, rng);
            let mask = rng.within(1, (1 << (plan.nodes - plan.learners)) - 1);
            let action =
                Action::UnmountDatabases(mask, rng.choose(&[100_000, 1_000_000, 3_000_000]));
            plan.events.push(Event { at, action });
        }
    }
    let rng = &mut SimRng::new(plan.seed, "rounds");
    limit_rounds(plan, rng);
    add_round_faults(plan, rng);
    if rng.chance(500) {
        let (name, values) = ROOM_THRESHOLD;
        plan.thresholds.push((name.to_owned(), rng.choose(values)));
    }
    plan.events.sort_by_key(|event| event.at);
}

/// Makes the rounds or the queue of the leader small in about half of the plans.
fn limit_rounds(plan: &mut Plan, rng: &mut SimRng) {
    let mut lowered: Vec<_> = ROUND_THRESHOLDS.into_iter().filter(|_| rng.chance(250)).collect();
    // With short rounds, a long queue would outlast the time in which the group must recover.
    if !lowered.is_empty() || rng.chance(200) {
        lowered.push(QUEUE_THRESHOLD);
    }
    for (name, values) in lowered {
        plan.thresholds.push((name.to_owned(), rng.choose(values)));
    }
}

/// Stalls evaluations, and crashes nodes during a round.
fn add_round_faults(plan: &mut Plan, rng: &mut SimRng) {
    for _ in 0..rng.choose(&[0, 2, 6]) {
        let at = random_fault_time(plan, rng);
        if rng.chance(300) {
            let node = rng.index(plan.nodes);
            add_crash(plan, rng, at, node, &ROUND_POINTS);
            continue;
        }
        // These outlast the time limit of a round, of a client, and of a forwarded batch.
        let micros = rng.choose(&[60_000, 600_000, 1_500_000]);
        let group = rng.index(plan.groups);
        // Any node may be the leader.
        for node in 0..plan.nodes {
            let action = Action::StallCallback(node, group, Callback::Evaluate, Some(micros));
            plan.events.push(Event { at, action });
        }
    }
}

/// Returns whether a quorum stays intact, and its leader can repair a member. The group time also
/// needs a quorum of members that have a correct clock or remember it.
fn tolerates_database_loss(plan: &Plan) -> bool {
    let skews_clock = |event: &Event| matches!(event.action, Action::SkewWallClock(..));
    (plan.sustained_load || !plan.corrupts_disk())
        && plan.nodes - plan.learners >= 3
        && plan.non_members == 0
        && (plan.changes_members() || !plan.events.iter().any(skews_clock))
}

fn add_database_losses(plan: &mut Plan, rng: &mut SimRng) {
    plan.events
        .retain(|event| !matches!(&event.action, Action::Members(voters, _) if voters.len() < 3));
    for _ in 0..rng.choose(&[1, 3, 8]) {
        let at = random_data_loss_time(plan, rng);
        let node = rng.index(plan.nodes - plan.learners);
        let age = rng.within(1, 3);
        let loss = if rng.chance(500) {
            Action::LoseDatabase(node)
        } else {
            Action::StaleDatabase(node, age)
        };
        plan.events.push(Event { at, action: loss });
        // Interrupt the repair, or delay it.
        match rng.below(6) {
            0 | 1 => add_crash(plan, rng, at, node, &SNAPSHOT_POINTS),
            2 => {
                let crash = Action::CrashAtOp(node, crash_mode(rng), rng.within(1, 60));
                add_with_restart(plan, rng, at, crash);
            }
            3 => {
                let heal_at = at + rng.choose(&[300_000, 3_000_000]);
                plan.events.push(Event { at, action: Action::Isolate(node) });
                plan.events.push(Event { at: heal_at, action: Action::Heal });
            }
            _ => {}
        }
    }
}

/// Crashes `node` when it first reaches one of `points` after the time `at`.
fn add_crash(plan: &mut Plan, rng: &mut SimRng, at: u64, node: usize, points: &[&str]) {
    let crash = Action::CrashAt(node, crash_mode(rng), 1, rng.choose(points).to_owned());
    add_with_restart(plan, rng, at, crash);
}

fn crash_mode(rng: &mut SimRng) -> CrashMode {
    let tear = CrashMode::Tear(rng.below(1 << 20));
    rng.choose(&[CrashMode::Kill, CrashMode::Power, tear])
}
