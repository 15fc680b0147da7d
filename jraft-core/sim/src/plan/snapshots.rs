//! Adds snapshots and their faults to a plan.

use super::steps::{add_with_restart, random_fault_time};
use super::{Action, CrashMode, Event, Plan};
use crate::fault::points::SNAPSHOT_POINTS;
use crate::rng::SimRng;

/// Enables frequent snapshots and compaction, and adds crashes at the crash points in the snapshot
/// code.
pub(super) fn add_snapshots(plan: &mut Plan, rng: &mut SimRng) {
    plan.snapshots = true;
    let mut set = |name: &str, value: u64| plan.options.push((name.to_owned(), value.to_string()));
    set("raft.snapshot_log_bytes", rng.choose(&[1_000, 4_000, 16_000]));
    set("raft.log_retention_bytes", rng.choose(&[0, 0, 1_000, 8_000]));
    set("snapshot_interval_secs", rng.choose(&[1, 1, 3600]));
    if rng.chance(300) {
        set("raft.log_retention_for_peer_bytes", rng.choose(&[0, 2_000, 20_000]));
    }
    if rng.chance(500) {
        set("raft.max_byte_count_per_rpc", rng.choose(&[50, 1_000]));
    }

    // Without fsync, a power failure could leave a log that ends before the snapshot. In a plan
    // without fsync, every crash is therefore a process kill.
    let is_kill_only = plan.is_fsync_off() || plan.crashes_keep_unsynced_data();
    for _ in 0..rng.choose(&[0, 2, 6]) {
        let at = random_fault_time(plan, rng);
        let node = rng.index(plan.nodes);
        let mode = match rng.below(3) {
            1 if !is_kill_only => CrashMode::Power,
            2 if !is_kill_only => CrashMode::Tear(rng.below(1 << 20)),
            _ => CrashMode::Kill,
        };
        let nth = rng.choose(&[1, 1, 2]);
        let point = rng.choose(&SNAPSHOT_POINTS).to_owned();
        add_with_restart(plan, rng, at, Action::CrashAt(node, mode, nth, point));
    }

    for _ in 0..rng.choose(&[0, 0, 3]) {
        let at = random_fault_time(plan, rng);
        let node = rng.index(plan.nodes);
        plan.events.push(Event { at, action: Action::Snapshot(node) });
    }
    if rng.chance(500) {
        plan.options.push(("filter_before_copy_remote".to_owned(), "true".to_owned()));
    }
    plan.events.sort_by_key(|event| event.at);
}
