//! Schedules the actions of a fault. Times are in microseconds.

use super::{Action, Event, Plan};
use crate::rng::SimRng;

/// The actions of one fault, each with its time offset.
pub(super) type Steps = Vec<(u64, Action)>;

/// Schedules `steps`, whose offsets are relative to the time `at`.
pub(super) fn add_steps(plan: &mut Plan, at: u64, steps: Steps) {
    plan.events.extend(steps.into_iter().map(|(offset, action)| Event { at: at + offset, action }));
}

/// Schedules `action`, and a restart of its node after a random delay.
pub(super) fn add_with_restart(plan: &mut Plan, rng: &mut SimRng, at: u64, action: Action) {
    let delay = rng.choose(&[200_000, 1_000_000, 3_000_000]);
    let restart = Action::Boot(action.nodes()[0]);
    add_steps(plan, at, vec![(0, action), (delay, restart)]);
}

/// Returns a random time in the fault phase, after its first half second.
pub(super) fn random_fault_time(plan: &Plan, rng: &mut SimRng) -> u64 {
    rng.within(500_000, plan.fault_ms * 1000)
}

/// Returns a random time between 20% and 90% of the fault phase. A node then has data to lose, and
/// its repair overlaps with other faults.
pub(super) fn random_data_loss_time(plan: &Plan, rng: &mut SimRng) -> u64 {
    rng.within(plan.fault_ms * 200, plan.fault_ms * 900)
}
