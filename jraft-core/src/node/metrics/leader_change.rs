//! A new leader logs why the leader changed. An operator can then find the cause from the logs
//! alone.

use jraft_consensus::Role;
use jraft_spi::Term;

use crate::explain::explain;
use crate::node::node_impl::NodeImpl;

/// Number of recent events that are searched for the cause of the leader change.
const RECENT_EVENTS: usize = 128;

/// Logs one diagnosis for each term in which this node is leader.
#[derive(Default)]
pub(in crate::node) struct LeaderChangeLogger {
    term: Term,
    is_logged: bool,
}

impl LeaderChangeLogger {
    /// Called once per second. Waits until the second call in a term before it logs, because some
    /// evidence of the cause arrives only after the election.
    pub(in crate::node) fn poll(&mut self, node: &NodeImpl) {
        if node.view.role() != Role::Leader {
            return;
        }
        let term = node.view.status().term;
        // The diagnosis needs only events, and none of the periodic samples of the node's load.
        let load_sample_limit = 0;
        if self.term != term {
            (self.term, self.is_logged) = (term, false);
        } else if !std::mem::replace(&mut self.is_logged, true)
            && let Some(diagnosis) = explain(&node.records(RECENT_EVENTS, load_sample_limit)).last()
        {
            slog::info!(node.env.log, "{}", diagnosis.text; "cause" => %diagnosis.code);
        }
    }
}
