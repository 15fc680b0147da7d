//! Schedules the actions of a fault. Times are in microseconds.

use super::{Action, Event, Plan};
use crate::rng::SimRng;

/// The actions of one fault, each with its time offset.
pub(super) type Steps = Vec<(u64, Action)>;

pub(super) fn add_steps(plan: &mut Plan, at: u64, steps: Steps) {
    plan.events.extend(steps.into_iter().map(|(offset, action)| Event { at: at + offset, action }));
}

/// Schedules `action`, and a restart of its node after a random delay.
pub(super) fn add_with_restart(plan: &mut Plan, rng: &mut SimRng, at: u64, action: Action) {
    let restart = (rng.choose(&[200_000, 1_000_000, 3_000_000]), Action::Boot(action.nodes()[0]));
    add_steps(plan, at, vec![(0, action), restart]);
}
