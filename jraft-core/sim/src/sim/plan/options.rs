//! Builds the node options of a plan, which may differ between members.

use jraft_core::NodeOptions;

use super::Plan;

/// Returns the options of `node`.
///
/// # Errors
/// Describes the unknown or invalid option.
pub fn node_options(plan: &Plan, node: usize) -> Result<NodeOptions, String> {
    let own = plan.node_overrides.iter().filter(|(of, ..)| *of == node);
    let all = plan.options.iter().map(|(name, value)| (name, value));
    set_all(all.chain(own.map(|(_, name, value)| (name, value))))
}

/// Returns the options that the checks assume for all nodes. Their election timeout range covers
/// the ranges of all nodes.
///
/// # Errors
/// Describes the unknown or invalid option.
pub fn check_options(plan: &Plan) -> Result<NodeOptions, String> {
    let mut options = set_all(plan.options.iter().map(|(name, value)| (name, value)))?;
    let mut longest = 0;
    for node in 0..plan.nodes {
        let own = node_options(plan, node)?;
        options.election_timeout_ms = options.election_timeout_ms.min(own.election_timeout_ms);
        longest = longest.max(own.election_timeout_ms + own.raft.max_election_delay_ms);
    }
    options.raft.max_election_delay_ms = longest - options.election_timeout_ms;
    Ok(options)
}

fn set_all<'a>(
    pairs: impl Iterator<Item = (&'a String, &'a String)>,
) -> Result<NodeOptions, String> {
    let mut options = NodeOptions::default();
    for (name, value) in pairs {
        options.set(name, value).map_err(|error| error.to_string())?;
    }
    options.validate().map_err(|error| error.to_string())?;
    Ok(options)
}
