//! Turns a plan into one whose state machines are on disk, and adds the faults of their databases.
//!
//! The argument of `chance` is a probability per mille, and event times are in microseconds.

use super::snapshots::add_snapshots;
use super::steps::{add_with_restart, random_data_loss_time, random_fault_time};
use super::{Action, CrashMode, Event, Plan};
use crate::fault::points::{SNAPSHOT_POINTS, SYNC_POINTS};
use crate::rng::SimRng;

/// Moves the state to disk in a third of the plans that have snapshots and fsync. The other plans
/// are not changed.
pub(super) fn enable_on_disk(plan: &mut Plan) {
    if plan.snapshots && !plan.is_fsync_off() && SimRng::new(plan.seed, "on disk").chance(333) {
        move_state_to_disk(plan);
    }
}

/// Moves the state machines of `plan` to disk, unless they already are.
pub fn move_state_to_disk(plan: &mut Plan) {
    if plan.on_disk {
        return;
    }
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
    plan.events.sort_by_key(|event| event.at);
}

/// Returns whether a quorum stays intact, and its leader can repair a member. The group time also
/// needs a quorum of members that have a correct clock or remember it.
fn tolerates_database_loss(plan: &Plan) -> bool {
    let skews_clock = |event: &Event| matches!(event.action, Action::SkewWallClock(..));
    (plan.sustained_load || !plan.corrupts_disk())
        && plan.nodes - plan.learners >= 3
        && plan.non_members == 0
        && plan.sofajraft.is_empty()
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
