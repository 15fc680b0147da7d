//! The entries for which a member's own result is right by definition.
//!
//! Every member of a `StoredApp` replays each entry, the leader too. If the values depend on a
//! clock, no replay repeats them, so one member must keep its own. That is the member that has
//! evaluated the entry, because only that one has acknowledged it. A later leader must halt like
//! any follower, or it would change acknowledged writes.

use jraft_spi::storage::RaftMeta;
use jraft_spi::{LogId, PeerId, Term};

use crate::node_state::NodeState;

/// The entries that a node has appended as the leader, as far as it can have them unapplied.
#[derive(Clone, Copy, Debug, Default)]
pub struct OwnEntries {
    /// The last term in which the node has led since its start.
    led_term: Term,
    /// The end of the log at the start, if the node had voted for itself in that entry's term.
    last_at_start: LogId,
    /// No other member's result can count.
    is_only_voter: bool,
}

impl OwnEntries {
    pub(crate) fn at_start(me: &PeerId, meta: &RaftMeta, last: LogId) -> Self {
        let has_led = last.term == meta.term && meta.voted_for.as_ref() == Some(me);
        Self { last_at_start: if has_led { last } else { LogId::NONE }, ..Self::default() }
    }

    /// Returns whether the entry `id` is one of them.
    pub fn contains(&self, id: LogId) -> bool {
        let LogId { index, term } = self.last_at_start;
        self.is_only_voter || id.term == self.led_term || (id.term == term && id.index <= index)
    }
}

impl NodeState {
    /// Records that this node has become the leader of the current term.
    pub(crate) const fn record_led_term(&mut self) {
        self.data.own_entries.led_term = self.term;
    }

    /// Returns the entries whose values this node keeps, even if its replay computes other ones.
    pub fn own_entries(&self) -> OwnEntries {
        OwnEntries { is_only_voter: self.is_only_voter(), ..self.data.own_entries }
    }
}
