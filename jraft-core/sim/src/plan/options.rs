//! Builds the node options of a plan (the complete description of a simulated run). The options may
//! differ between members.

use jraft_core::NodeOptions;

use super::Plan;

/// The thresholds that concern any plan, each with values that a small run reaches. The first three
/// are settings of the runtime, and the others are constants of the library. Add a new one at the
/// end, so that a seed keeps its values for the others.
pub(super) const THRESHOLDS: [(&str, &[u64]); 27] = [
    ("log_memory_bytes", &[16_000, 64_000]),
    ("snapshot_transfers", &[1, 4]),
    ("snapshot_bytes_per_sec", &[50_000]),
    ("applied_hash_interval", &[4]),
    ("commands_per_batch", &[1, 3]),
    ("forwarded_bytes_in_flight", &[200]),
    ("deferred_messages", &[16]),
    ("inline_call_bytes", &[100]),
    ("memory_charge_bytes", &[256]),
    ("min_log_margin_bytes", &[8_000]),
    ("min_log_share_bytes", &[8_000]),
    ("min_request_bytes", &[1_000]),
    ("min_request_key_bytes", &[1_000]),
    ("min_window_bytes", &[4_000]),
    ("nodes_per_heartbeat_interval", &[1]),
    ("nodes_to_spread", &[2]),
    ("open_newest_segments", &[2]),
    ("open_older_segments", &[1]),
    ("pending_command_bytes", &[4_000]),
    // The checks rely on the simulator's defaults for these two.
    ("reply_bytes", &[]),
    ("request_ids", &[]),
    ("shutdown_stall_ms", &[500]),
    ("steps_per_iteration", &[2]),
    ("sync_bytes", &[2_000]),
    ("wal_batch_bytes", &[2_000]),
    ("kept_term_ids", &[1, 2]),
    ("crowded_steps", &[1]),
];

/// The thresholds that limit a round of a leader that evaluates commands.
pub(super) const ROUND_THRESHOLDS: [(&str, &[u64]); 3] = [
    ("proposals_per_round", &[1, 3, 16]),
    ("round_bytes", &[300, 2_000]),
    ("overlap_commit_us", &[1]),
];

/// The threshold that limits the queue of such a leader.
pub(super) const QUEUE_THRESHOLD: (&str, &[u64]) = ("queued_proposal_bytes", &[1_000, 20_000]);

/// If this is set, a member keeps its old database until it has downloaded the leader's.
pub(super) const ROOM_THRESHOLD: (&str, &[u64]) = ("room_for_old_database", &[1]);

/// Returns the names of all thresholds that a plan can replace.
pub fn threshold_names() -> Vec<&'static str> {
    let thresholds =
        THRESHOLDS.into_iter().chain(ROUND_THRESHOLDS).chain([QUEUE_THRESHOLD, ROOM_THRESHOLD]);
    thresholds.map(|(name, _)| name).collect()
}

/// The capacity of the library's deduplication table and of its session table in a simulation.
pub(crate) const DEDUP_CAPACITY: usize = 200;

/// Returns the thresholds of `plan`, followed by those that every run lowers.
pub(crate) fn thresholds(plan: &Plan) -> Vec<(String, u64)> {
    let defaults = [
        ("request_ids", DEDUP_CAPACITY as u64),
        ("reply_bytes", 4 << 20),
        ("applied_hash_interval", 32),
    ];
    let defaults = defaults.map(|(name, value)| (name.to_owned(), value));
    plan.thresholds.iter().cloned().chain(defaults).collect()
}

/// Returns the options of the member of `group` on `node`.
///
/// # Errors
/// Returns a message that names the unknown or invalid option.
pub fn member_options(plan: &Plan, node: usize, group: usize) -> Result<NodeOptions, String> {
    let mut options = node_options(plan, node)?;
    if plan.is_quiet(group) {
        options.raft.snapshot_log_bytes = 1 << 20;
        options.snapshot_interval_secs = 3600;
    }
    Ok(options)
}

/// Returns the options of `node`.
///
/// # Errors
/// Returns a message that names the unknown or invalid option.
pub fn node_options(plan: &Plan, node: usize) -> Result<NodeOptions, String> {
    let overrides = plan.node_overrides.iter().filter(|(target, ..)| *target == node);
    let common = plan.options.iter().map(|(name, value)| (name, value));
    build_options(common.chain(overrides.map(|(_, name, value)| (name, value))))
}

/// Returns the single set of options that the invariant checks use for all nodes. These are the
/// plan's common options, with the range of the randomized election timeout widened to include the
/// range of every node.
///
/// # Errors
/// Returns a message that names the unknown or invalid option.
pub fn options_for_checks(plan: &Plan) -> Result<NodeOptions, String> {
    let mut options = build_options(plan.options.iter().map(|(name, value)| (name, value)))?;
    let mut max_timeout = 0;
    for node in 0..plan.nodes {
        let per_node = node_options(plan, node)?;
        options.election_timeout_ms = options.election_timeout_ms.min(per_node.election_timeout_ms);
        max_timeout =
            max_timeout.max(per_node.election_timeout_ms + per_node.raft.max_election_delay_ms);
    }
    options.raft.max_election_delay_ms = max_timeout - options.election_timeout_ms;
    Ok(options)
}

fn build_options<'a>(
    pairs: impl Iterator<Item = (&'a String, &'a String)>,
) -> Result<NodeOptions, String> {
    let mut options = NodeOptions::default();
    for (name, value) in pairs {
        options.set(name, value).map_err(|error| error.to_string())?;
    }
    options.validate().map_err(|error| error.to_string())?;
    Ok(options)
}
