//! Generates the faults that affect one member or one resource of a process, and lowers thresholds.
//!
//! The argument of `chance` is a probability per mille, and event times are in microseconds.

use super::options::THRESHOLDS;
use super::steps::{Steps, add_steps, random_fault_time};
use super::{Action, Callback, CrashMode, Plan};
use crate::fault::points::REMOVAL_POINT;
use crate::rng::SimRng;

/// Adds these faults to a third of the plans, and lowers thresholds in another third.
pub(super) fn add_member_faults(plan: &mut Plan) {
    let rng = &mut SimRng::new(plan.seed, "member faults");
    plan.exit_on_error = rng.chance(200);
    if rng.chance(333) {
        lower_thresholds(plan, rng);
    }
    // The generator of wipes has checked that the group can lose the data of a member.
    let may_lose_data = plan.events.iter().any(|event| matches!(event.action, Action::Wipe(_)));
    for _ in 0..rng.choose(&[0, 0, 0, 0, 2, 8]) {
        let at = random_fault_time(plan, rng);
        let steps = generate_member_fault(plan, rng, may_lose_data);
        add_steps(plan, at, steps);
    }
    plan.events.sort_by_key(|event| event.at);
}

/// Lowers some of the thresholds that the plan has not set.
pub(super) fn lower_thresholds(plan: &mut Plan, rng: &mut SimRng) {
    for (name, values) in THRESHOLDS {
        if rng.chance(300) && !values.is_empty() && plan.threshold(name, 0) == 0 {
            plan.thresholds.push((name.to_owned(), rng.choose(values)));
        }
    }
}

/// Returns the steps of a random fault. It destroys a member only if `may_lose_data` is set.
pub(super) fn generate_member_fault(plan: &Plan, rng: &mut SimRng, may_lose_data: bool) -> Steps {
    let node = rng.index(plan.nodes);
    let group = rng.index(plan.groups);
    let outage = rng.choose(&[20_000, 200_000, 700_000, 1_500_000]);
    let restart = if may_lose_data && rng.chance(500) {
        Action::RecreateMember(node, group, outage)
    } else {
        Action::RestartMember(node, group, outage)
    };
    let callback = if rng.chance(300) { Callback::Apply } else { rng.choose(&Callback::COMMON) };
    let duration = rng.choose(&[Some(outage), Some(3_000_000), Some(20_000_000), None]);
    let stall = Action::StallCallback(node, group, callback, duration);
    let boot = (100_000 + outage, Action::Boot(node));

    match rng.below(10) {
        0 | 1 => vec![(0, stall)],
        // The member stops while its callback still runs.
        2 | 3 => vec![(0, stall), (rng.choose(&[0, 100_000, 500_000]), restart)],
        4 | 5 => vec![(0, restart)],
        // A crash during or soon after the shutdown or the removal.
        6 => {
            let tear = CrashMode::Tear(rng.below(1 << 20));
            let mode = if plan.is_fsync_off() {
                CrashMode::Kill
            } else {
                rng.choose(&[CrashMode::Kill, CrashMode::Power, tear])
            };
            let crash = if rng.chance(300) {
                Action::CrashAt(node, mode, 1, REMOVAL_POINT.to_owned())
            } else {
                Action::CrashAtOp(node, mode, rng.within(1, 40))
            };
            vec![(0, restart), (0, crash), boot]
        }
        7 | 8 => vec![(0, Action::FailOp(node, rng.within(1, 30))), boot],
        _ => vec![(0, Action::HostileClient(node))],
    }
}
