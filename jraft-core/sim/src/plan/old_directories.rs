//! Plans in which the directory that a wipe has removed returns during other faults.
//!
//! The argument of `chance` is a probability per mille, and event times are in microseconds.

use super::rare_faults::numeric_option;
use super::steps::{Steps, add_steps};
use super::{Action, CrashMode, Event, Plan};
use crate::rng::SimRng;

/// Adds these faults to half of the plans that have wipes. The generator of wipes has checked that
/// their groups can lose the data of a member.
pub(super) fn add_old_directories(plan: &mut Plan) {
    let rng = &mut SimRng::new(plan.seed, "old directories");
    let as_wipe = |event: &Event| match event.action {
        Action::Wipe(node) => Some((event.at, node)),
        _ => None,
    };
    let wipes: Vec<_> = plan.events.iter().filter_map(as_wipe).collect();
    if wipes.is_empty() || !rng.chance(500) {
        return;
    }

    let timeout = numeric_option(plan, "election_timeout_ms").unwrap_or(1000) * 1000;
    for (mut at, node) in wipes {
        for _ in 0..rng.choose(&[0, 1, 1, 3]) {
            // These delays end before, during and after the readmission.
            let max_delay = rng.choose(&[timeout / 4, timeout, 5 * timeout]);
            at += rng.within(1, max_delay);
            plan.events.push(Event { at, action: Action::OldDirectory(node) });
        }
    }
    if rng.chance(700) {
        insert_lagging_quorum(plan, timeout, rng);
    }
    plan.events.sort_by_key(|event| event.at);
}

/// Inserts [`lagging_quorum_steps`] soon after the first election, and postpones the later events.
/// Among frequent other faults, a leader would rarely last from the wipe to the readmission.
fn insert_lagging_quorum(plan: &mut Plan, timeout: u64, rng: &mut SimRng) {
    let start = rng.within(timeout, 3 * timeout);
    let recovery_time = 3 * timeout;
    let steps = lagging_quorum_steps(plan.nodes - plan.learners, timeout, rng);
    let duration =
        recovery_time + steps.iter().map(|(offset, _)| *offset).max().unwrap_or_default();
    for event in plan.events.iter_mut().filter(|event| event.at >= start) {
        event.at += duration;
    }
    plan.fault_ms += duration / 1000;

    let mut recovery = vec![(0, Action::Heal)];
    recovery.extend((0..plan.nodes).map(|node| (0, Action::Boot(node))));
    add_steps(plan, start, recovery);
    add_steps(plan, start + recovery_time, steps);
}

/// Returns the actions of one wipe, during whose repair some voters miss writes. These voters and
/// the old directory then form the only running quorum. `timeout` is the election timeout.
fn lagging_quorum_steps(voters: usize, timeout: u64, rng: &mut SimRng) -> Steps {
    let wiped = rng.index(voters);
    let mut others: Vec<usize> = (0..voters).filter(|node| *node != wiped).collect();
    let wiped_at = timeout;
    let returns_at = wiped_at + rng.within(timeout / 2, 3 * timeout);
    let mut steps =
        vec![(wiped_at, Action::Wipe(wiped)), (returns_at, Action::OldDirectory(wiped))];

    for _ in 0..voters / 2 {
        let lagging = others.remove(rng.index(others.len()));
        // A member with a stalled disk still responds to heartbeats.
        if rng.chance(700) {
            steps.push((wiped_at, Action::StallDisk(lagging, returns_at - wiped_at + 1)));
            steps.push((returns_at, Action::Crash(lagging, CrashMode::Power)));
        } else {
            steps
                .push((wiped_at + rng.below(timeout / 2), Action::Crash(lagging, CrashMode::Kill)));
        }
        steps.push((returns_at + 1_000, Action::Boot(lagging)));
    }
    // Only a leader among the remaining voters can make progress meanwhile.
    steps.push((0, Action::Transfer(rng.choose(&others))));
    for node in others {
        steps.push((returns_at, Action::Crash(node, CrashMode::Kill)));
        steps.push((returns_at + rng.within(2 * timeout, 5 * timeout), Action::Boot(node)));
    }
    steps
}
