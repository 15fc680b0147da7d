//! A new leader writes one line about the one before: until when it led, and why no longer. Whoever reads only logs finds it there.

use jraft_spi::Term;

use crate::explain::explain;
use crate::node::node_impl::NodeImpl;
use crate::node_status::Role;

/// The end of the last leadership is among so many records.
const RECENT_EVENTS: usize = 128;

/// What a node knows of its own leadership, from one look to the next.
#[derive(Default)]
pub(in crate::node) struct LeaderChangeLogger {
    term: Term,
    is_logged: bool,
}

impl LeaderChangeLogger {
    /// Asked once a second. The first look only notices that this node leads: some witnesses speak after the election.
    pub(in crate::node) fn poll(&mut self, node: &NodeImpl) {
        if node.view.role() != Role::Leader {
            return;
        }
        let term = node.view.status().term;
        if self.term != term {
            (self.term, self.is_logged) = (term, false);
        } else if !std::mem::replace(&mut self.is_logged, true)
            && let Some(diagnosis) = explain(&node.records(RECENT_EVENTS, 0)).last()
        {
            slog::info!(node.env.log, "{}", diagnosis.text; "cause" => %diagnosis.code);
        }
    }
}
