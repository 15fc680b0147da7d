//! Read-only access to a node's Raft state, for the simulator's invariant checks (feature `sim`).

use jraft_spi::{ConfigurationEntry, LogId, LogIndex, PeerId, Term};

use super::node_state::NodeState;
use crate::node_status::Role;

/// A view of a node's internal Raft state, taken while the node is not handling an event.
///
/// This is not a stable API. Applications should use `Node::status`.
pub struct Inspector<'a>(pub &'a NodeState);

impl std::fmt::Debug for Inspector<'_> {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Inspector").finish_non_exhaustive()
    }
}

/// A leader's replication progress for one peer.
#[derive(Clone, Copy, Debug)]
pub struct PeerProgress<'a> {
    /// The peer's ID.
    pub peer: &'a PeerId,
    /// The highest index that the peer has acknowledged as durable.
    pub matched: LogIndex,
    /// The index of the next entry to send.
    pub next: LogIndex,
    /// The number of requests in flight.
    pub inflight: usize,
}

/// Read access to a node's in-memory state. The unit tests of the checks implement it too.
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

impl Inspector<'_> {
    /// Returns this member's incarnation, which changes when it loses data.
    pub const fn incarnation(&self) -> u64 {
        self.0.data.incarnation
    }

    /// Returns the replication progress of each peer. Empty unless this node is the leader.
    pub fn peers(&self) -> impl Iterator<Item = PeerProgress<'_>> {
        let replicators = self.0.leadership.iter().flat_map(|leadership| leadership.replicators());
        replicators.map(|replicator| PeerProgress {
            peer: &replicator.peer,
            matched: replicator.matched(),
            next: replicator.next_index(),
            inflight: replicator.inflight_count(),
        })
    }
}

impl NodeView for Inspector<'_> {
    fn has_lost_database(&self) -> bool {
        self.0.data.lost_database.is_some()
    }

    fn role(&self) -> Role {
        self.0.role()
    }

    fn term(&self) -> Term {
        self.0.term()
    }

    fn voted_for(&self) -> Option<&PeerId> {
        self.0.voted_for.as_ref()
    }

    fn leader(&self) -> Option<&PeerId> {
        self.0.leader()
    }

    fn first_log_index(&self) -> LogIndex {
        self.0.log.first()
    }

    fn last_log(&self) -> LogId {
        self.0.last_log()
    }

    fn term_at(&self, index: LogIndex) -> Option<Term> {
        self.0.log.term_at(index)
    }

    fn committed(&self) -> LogIndex {
        self.0.committed()
    }

    fn snapshot(&self) -> LogId {
        self.0.last_snapshot_id()
    }

    fn conf(&self) -> &ConfigurationEntry {
        self.0.conf()
    }

    fn exceeds_log_share(&self) -> bool {
        self.0.health.disk.over_share.is_some()
    }

    fn bytes_in_memory(&self) -> usize {
        self.0.log.bytes_in_memory()
    }

    fn deferred_message_count(&self) -> usize {
        self.0.persist.writes.queue_len()
    }

    fn for_each_peer(&self, visit: &mut dyn FnMut(PeerProgress<'_>)) {
        for progress in self.peers() {
            visit(progress);
        }
    }
}
