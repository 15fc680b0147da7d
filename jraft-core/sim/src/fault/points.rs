//! The crash points: named places in the code under test at which a fault plan can crash a node.
//! Most are the points before and after an effect of the Raft core, and are named after that effect
//! (see `Effect::crash_points`). For example, "after respond reads" follows `Effect::RespondReads`.
//! The others are declared with `sim_point!`. Among them, "before closure" precedes a task's
//! completion callback, "before apply waiter" precedes a callback that waits for an index to be
//! applied, and "applied published" follows an update of the applied index in the node's status.

/// The crash points that generated plans use. The generator picks them by index, so reordering this
/// list changes the plan that a seed produces.
pub const CRASH_POINTS: [&str; 64] = [
    "after accepted",
    "after respond",
    "after respond change",
    "after respond reads",
    "after respond snapshot",
    "after apply batch",
    "after commit",
    "after compact",
    "after early election",
    "after orphan pending",
    "after log sync",
    "after log write",
    "after meta save",
    "after log event",
    "after fsm notice",
    "after read log",
    "after rejected",
    "after reply",
    "after send",
    "after send snapshot",
    "after snapshot load",
    "after snapshot publish",
    "after snapshot effect",
    "after timer",
    "after write",
    "applied published",
    "before accepted",
    "before respond",
    "before respond change",
    "before respond reads",
    "before respond snapshot",
    "before apply batch",
    "before closure",
    "before commit",
    "before compact",
    "before early election",
    "before orphan pending",
    "before log sync",
    "before log write",
    "before meta save",
    "before log event",
    "before fsm notice",
    "before read log",
    "before rejected",
    "before reply",
    "before send",
    "before send snapshot",
    "before snapshot capture",
    "before snapshot load",
    "before snapshot publish",
    "before snapshot effect",
    "before timer",
    "before apply waiter",
    "before write",
    "group closed",
    "group opened",
    "log closed",
    "state machine stopped",
    "node closed",
    "node opened",
    "snapshot file fetched",
    "snapshot files written",
    "snapshot written",
    "driver stopped",
];

/// The crash points in snapshot code. Runs rarely reach them, so the plan generator also picks from
/// this shorter list to test them more often.
pub const SNAPSHOT_POINTS: [&str; 12] = [
    "after compact",
    "after snapshot load",
    "after snapshot publish",
    "after snapshot effect",
    "before compact",
    "before snapshot capture",
    "before snapshot load",
    "before snapshot publish",
    "before snapshot effect",
    "snapshot file fetched",
    "snapshot files written",
    "snapshot written",
];

/// The crash points of a checkpoint that only a member with a database reaches.
pub const SYNC_POINTS: [&str; 2] = ["before database sync", "after database sync"];

/// The crash points that only a leader that evaluates commands reaches.
pub const ROUND_POINTS: [&str; 3] = ["before evaluate", "after evaluate", "after evaluation"];

/// The crash point that follows the removal of a member's log, and precedes that of its snapshots.
pub const REMOVAL_POINT: &str = "group removed";

/// The crash points in the repair of a diverged state, which a plan cannot reach because it fails
/// at a divergence. The tests in `divergence` crash members there.
pub const DIVERGENCE_POINTS: [&str; 2] = ["halted after divergence", "diverged state set aside"];

/// Returns all crash points that a plan can reach.
pub fn all_crash_points() -> impl Iterator<Item = &'static str> {
    CRASH_POINTS.into_iter().chain(SYNC_POINTS).chain(ROUND_POINTS).chain([REMOVAL_POINT])
}
