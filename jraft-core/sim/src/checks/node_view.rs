//! The view of a node that the invariant checks receive between two simulation steps. It is a trait
//! so that the unit tests of the checks can supply fake nodes.

use jraft_core::members::ConfigurationEntry;
use jraft_core::sim::{Inspector, PeerProgress};
use jraft_core::status::Role;
use jraft_core::{LogId, LogIndex, PeerId, Term};

/// Read access to a node's in-memory state.
pub trait NodeView {
    /// Returns the role.
    fn role(&self) -> Role;
    /// Returns the current term.
    fn term(&self) -> Term;
    /// Returns the vote in the current term.
    fn voted_for(&self) -> Option<&PeerId>;
    /// Returns the current leader, if the node knows it.
    fn leader(&self) -> Option<&PeerId>;
    /// Returns the first index of the log.
    fn first_log_index(&self) -> LogIndex;
    /// Returns the ID of the last entry, whether or not it is durable.
    fn last_log(&self) -> LogId;
    /// Returns the term of the entry at `index`, whether or not that entry is durable.
    fn term_at(&self, index: LogIndex) -> Option<Term>;
    /// Returns the commit index.
    fn committed(&self) -> LogIndex;
    /// Returns the ID of the last entry included in the newest snapshot.
    fn snapshot(&self) -> LogId;
    /// Returns whether the node waits for a snapshot to replace its lost database.
    fn has_lost_database(&self) -> bool;
    /// Returns the configuration in effect.
    fn conf(&self) -> &ConfigurationEntry;
    /// Returns the estimated size of the entries in memory, in bytes.
    fn bytes_in_memory(&self) -> usize;
    /// Returns whether the node rejects entries until it has saved a snapshot.
    fn exceeds_log_share(&self) -> bool;
    /// Returns the number of messages waiting for an fsync.
    fn deferred_message_count(&self) -> usize;
    /// Calls `visit` for each peer that a leader replicates to, in a stable order.
    fn for_each_peer(&self, visit: &mut dyn FnMut(PeerProgress<'_>));
}

impl NodeView for Inspector<'_> {
    fn role(&self) -> Role {
        Inspector::role(self)
    }

    fn term(&self) -> Term {
        Inspector::term(self)
    }

    fn voted_for(&self) -> Option<&PeerId> {
        Inspector::voted_for(self)
    }

    fn leader(&self) -> Option<&PeerId> {
        Inspector::leader(self)
    }

    fn first_log_index(&self) -> LogIndex {
        Inspector::first_log_index(self)
    }

    fn last_log(&self) -> LogId {
        Inspector::last_log(self)
    }

    fn term_at(&self, index: LogIndex) -> Option<Term> {
        Inspector::term_at(self, index)
    }

    fn committed(&self) -> LogIndex {
        Inspector::committed(self)
    }

    fn snapshot(&self) -> LogId {
        Inspector::snapshot(self)
    }

    fn has_lost_database(&self) -> bool {
        Inspector::has_lost_database(self)
    }

    fn conf(&self) -> &ConfigurationEntry {
        Inspector::conf(self)
    }

    fn exceeds_log_share(&self) -> bool {
        Inspector::exceeds_log_share(self)
    }

    fn bytes_in_memory(&self) -> usize {
        Inspector::bytes_in_memory(self)
    }

    fn deferred_message_count(&self) -> usize {
        Inspector::deferred_message_count(self)
    }

    fn for_each_peer(&self, visit: &mut dyn FnMut(PeerProgress<'_>)) {
        self.peers().for_each(visit);
    }
}
