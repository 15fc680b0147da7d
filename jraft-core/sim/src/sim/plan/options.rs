//! The options of a plan's nodes. Members may have different ones.

use jraft_core::NodeOptions;

use super::Plan;

/// The options of a node.
///
/// # Errors
/// What is wrong with which option.
pub fn node_options(plan: &Plan, node: usize) -> Result<NodeOptions, String> {
    let own = plan.node_overrides.iter().filter(|(of, ..)| *of == node);
    let all = plan.options.iter().map(|(name, value)| (name, value));
    set_all(all.chain(own.map(|(_, name, value)| (name, value))))
}

/// The options with which checks judge all nodes: the shortest time after which one may stand for election, and the longest that it may
/// take until each has.
///
/// # Errors
/// As [`node_options`].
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
