//! Plans that corrupt a file of one member while another member lags.

use std::ops::Range;

use super::steps::{Steps, add_steps};
use super::{Action, CrashMode, Damage, Event, Plan};
use crate::rng::SimRng;

/// Adds one to three corruptions to some of the plans. They replace the plan's other faults that
/// destroy data, so that a quorum stays intact.
pub(super) fn add_file_corruptions(plan: &mut Plan) {
    let mut rng = SimRng::new(plan.seed, "corrupt files");
    let is_eligible =
        plan.nodes - plan.learners >= 3 && plan.sofajraft.is_empty() && !plan.is_fsync_off();
    if !is_eligible || plan.corrupts_disk() || !rng.chance(200) {
        return;
    }

    // Every configuration needs three voters, because a repair needs a quorum that excludes the
    // corrupt member.
    plan.non_members = 0;
    plan.events.retain(|event| match &event.action {
        Action::Members(voters, _) => voters.len() > 2,
        Action::Wipe(_) | Action::Backup(_) => false,
        _ => true,
    });

    let mut at = 0;
    for _ in 0..rng.choose(&[1, 2, 3]) {
        at += rng.within(1_000_000, 3_000_000);
        let node = rng.index(plan.nodes);
        let steps = corruption_steps(node, plan.nodes, &mut rng);
        let end = at + steps.iter().map(|(offset, _)| *offset).max().unwrap_or_default();
        if end >= plan.fault_ms * 1000 {
            break;
        }
        plan.events.retain(|event| !prevents_corruption(event, node, at..end));
        add_steps(plan, at, steps);
        at = end;
    }
    plan.events.sort_by_key(|event| event.at);
}

/// Returns whether `event` would make the simulator skip a corruption of `node` within `period`,
/// because the node would be running or might not have recorded the end of its log.
pub(super) fn prevents_corruption(event: &Event, node: usize, period: Range<u64>) -> bool {
    let affects_node =
        event.action.nodes().contains(&node) || matches!(event.action, Action::Blackout(_));
    match event.action {
        Action::Members(..) => false,
        Action::StallDisk(..)
        | Action::SlowDisk(..)
        | Action::Pause(..)
        | Action::LimitFreeSpace(..) => affects_node,
        _ => affects_node && period.contains(&event.at),
    }
}

/// Returns the actions of one corruption, each with its time offset in microseconds. One node stops
/// early and misses writes. That node restarts together with the corrupt node, often while all
/// other nodes are down.
fn corruption_steps(corrupt: usize, nodes: usize, rng: &mut SimRng) -> Steps {
    let lagging = (corrupt + 1 + rng.index(nodes - 1)) % nodes;
    let mut steps = vec![(0, Action::Boot(corrupt)), (0, Action::Crash(lagging, CrashMode::Kill))];
    let mut at = rng.choose(&[50_000, 300_000, 1_000_000]);
    let others: Vec<usize> = (0..nodes).filter(|node| ![corrupt, lagging].contains(node)).collect();
    let crashes = rng.chance(300);
    // If the other nodes are down, the log of the corrupt node stops changing before it crashes.
    if crashes || rng.chance(600) {
        steps.extend(others.iter().map(|&node| (at, Action::Crash(node, CrashMode::Kill))));
    }
    if crashes {
        at += 2_600_000;
        steps.push((at, Action::Crash(corrupt, rng.choose(&[CrashMode::Kill, CrashMode::Power]))));
    } else {
        steps.push((at, Action::Stop(corrupt)));
    }

    // The shutdown of a leader waits for a transfer, for up to an election timeout.
    at += if crashes { 10_000 } else { 1_100_000 };
    steps.push((at, Action::Corrupt(corrupt, rng.choose(&Damage::ALL), rng.below(1 << 30))));
    if rng.chance(300) {
        // Crash while the node records the loss.
        let mode = CrashMode::Tear(rng.below(1 << 20));
        steps.push((at, Action::CrashAtOp(corrupt, mode, rng.within(1, 60))));
    }

    steps.extend([corrupt, lagging].map(|node| (at + 50_000, Action::Boot(node))));
    steps.push((at + 300_000, Action::Boot(corrupt)));
    at += rng.choose(&[100_000, 1_000_000, 3_000_000]);
    steps.extend(others.iter().map(|&node| (at, Action::Boot(node))));
    steps
}
