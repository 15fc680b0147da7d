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
    plan.drifts
        .iter_mut()
        .for_each(|ppm| *ppm = (*ppm).clamp(-MAX_ACCURATE_DRIFT, MAX_ACCURATE_DRIFT));
    plan.events.retain(|event| !matches!(event.action, Action::Drift(..) | Action::ClockJump(..)));
    let (nodes, end) = (plan.nodes, plan.fault_ms * 1000);
    let mut events = Vec::new();
    let mut add = |at: u64, action: Action| events.push(Event { at: at.min(end), action });
    for _ in 0..rng.choose(&[1, 2, 4]) {
        let millis = rng.choose(&[3_000, HOUR_MS, 24 * HOUR_MS, YEAR_MS]) * rng.choose(&[1, -1]);
        let at = if rng.chance(150) { 0 } else { rng.below(end) };
        let corrected_at = rng.chance(400).then(|| at + rng.choose(&[100_000, 3_000_000]));
        let first = rng.index(nodes);
        for node in (first..=first + rng.index(nodes)).map(|node| node % nodes) {
            add(at, Action::SkewWallClock(node, millis));
            corrected_at.inspect(|at| add(*at, Action::SkewWallClock(node, -millis)));
        }
    }
    if rng.chance(700) {
        let (start, interval) = (rng.below(end), rng.choose(&[700_000, 1_500_000, 3_000_000]));
        let restart_times = (start..end).step_by(interval).take(2 * nodes);
        for (node, at) in (0..nodes).cycle().zip(restart_times) {
            add(at, Action::Stop(node));
            add(at + 500_000, Action::Boot(node));
        }
    }
    if rng.chance(500) {
        let (at, node) = (rng.below(end), rng.index(nodes));
        let micros = rng.choose(&[1_000_000, 5_000_000]);
        if rng.chance(500) {
            add(at, Action::Pause(node, micros));
        } else {
            add(at, Action::Isolate(node));
            add(at + micros, Action::Heal);
        }
    }
    plan.events.extend(events);
    plan.events.sort_by_key(|event| event.at);
}
