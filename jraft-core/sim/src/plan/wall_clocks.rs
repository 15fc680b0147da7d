//! Adds wrong wall clocks to a plan, together with rolling restarts and a lagging member.
//!
//! Probabilities passed to `chance` are per mille, and event times are in microseconds.

use super::{Action, Event, Plan};
use crate::checks::facts::MAX_ACCURATE_DRIFT;
use crate::rng::SimRng;

/// One hour in milliseconds.
pub(super) const HOUR_MS: i64 = 3_600_000;
pub(super) const YEAR_MS: i64 = 365 * 24 * HOUR_MS;

/// Makes a random number of wall clocks jump, in about half of the plans that have a group time.
pub(super) fn add_wall_clock_faults(plan: &mut Plan) {
    let mut rng = SimRng::new(plan.seed, "wall clocks");
    if !plan.forwarding || plan.changes_members() || !rng.chance(600) {
        return;
    }

    // The rate of the group time is checked only while the monotonic clocks are accurate.
    for ppm in &mut plan.drifts {
        *ppm = (*ppm).clamp(-MAX_ACCURATE_DRIFT, MAX_ACCURATE_DRIFT);
    }
    plan.events.retain(|event| !matches!(event.action, Action::Drift(..) | Action::ClockJump(..)));

    for _ in 0..rng.choose(&[1, 2, 4]) {
        add_skew(plan, &mut rng);
    }
    if rng.chance(700) {
        add_rolling_restart(plan, &mut rng);
    }
    if rng.chance(500) {
        add_lagging_member(plan, &mut rng);
    }
    plan.events.sort_by_key(|event| event.at);
}

/// Moves the wall clocks of some nodes by the same amount, and possibly corrects them later.
fn add_skew(plan: &mut Plan, rng: &mut SimRng) {
    let nodes = plan.nodes;
    let millis = rng.choose(&[3_000, HOUR_MS, 24 * HOUR_MS, YEAR_MS]) * rng.choose(&[1, -1]);
    let at = if rng.chance(150) { 0 } else { rng.below(plan.fault_ms * 1000) };
    let corrected_at = rng.chance(400).then(|| at + rng.choose(&[100_000, 3_000_000]));
    let first = rng.index(nodes);
    let last = first + rng.index(nodes);
    for node in (first..=last).map(|node| node % nodes) {
        add_event(plan, at, Action::SkewWallClock(node, millis));
        if let Some(corrected_at) = corrected_at {
            add_event(plan, corrected_at, Action::SkewWallClock(node, -millis));
        }
    }
}

/// Restarts the nodes in turn, each at most twice.
fn add_rolling_restart(plan: &mut Plan, rng: &mut SimRng) {
    let end = plan.fault_ms * 1000;
    let start = rng.below(end);
    let interval = rng.choose(&[700_000, 1_500_000, 3_000_000]);
    let restart_times = (start..end).step_by(interval).take(2 * plan.nodes);
    for (node, at) in (0..plan.nodes).cycle().zip(restart_times) {
        add_event(plan, at, Action::Stop(node));
        add_event(plan, at + 500_000, Action::Boot(node));
    }
}

/// Pauses or isolates one node for some seconds.
fn add_lagging_member(plan: &mut Plan, rng: &mut SimRng) {
    let at = rng.below(plan.fault_ms * 1000);
    let node = rng.index(plan.nodes);
    let micros = rng.choose(&[1_000_000, 5_000_000]);
    if rng.chance(500) {
        add_event(plan, at, Action::Pause(node, micros));
    } else {
        add_event(plan, at, Action::Isolate(node));
        add_event(plan, at + micros, Action::Heal);
    }
}

/// Schedules `action` at the time `at`, or at the end of the fault phase if that is earlier.
fn add_event(plan: &mut Plan, at: u64, action: Action) {
    plan.events.push(Event { at: at.min(plan.fault_ms * 1000), action });
}
