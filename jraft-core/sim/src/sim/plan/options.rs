//! Builds the node options of a plan (the complete description of a simulated run). The options may
//! differ between members.

use jraft_core::NodeOptions;

use super::Plan;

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
