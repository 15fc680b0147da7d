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
        if self.term != term {
            self.term = term;
            self.is_logged = false;
            return;
        }
        if self.is_logged {
            return;
        }

        self.is_logged = true;
        // The diagnosis needs only events, and none of the periodic samples of the node's load.
        let records = node.records(RECENT_EVENTS, /* max_samples */ 0);
        if let Some(diagnosis) = explain(&records).last() {
            slog::info!(node.env.log, "{}", diagnosis.text; "cause" => %diagnosis.code);
        }
    }
}
