//! Read-only access to a node's Raft state, for the simulator's invariant checks (feature `sim`).

use jraft_spi::{ConfigurationEntry, LogId, LogIndex, PeerId, Term};

use super::node_state::NodeState;
use crate::node_status::Role;

/// A view of a node's internal Raft state, taken while the node is not handling an event.
///
/// This is not a stable API. Applications should use `Node::status`.
pub struct Inspector<'a>(pub(crate) &'a NodeState);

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

impl Inspector<'_> {
    /// Returns whether the node waits for a snapshot to replace its lost database.
    pub fn has_lost_database(&self) -> bool {
        self.0.membership.lost_database.is_some()
    }

    /// Returns the current role.
    pub const fn role(&self) -> Role {
        self.0.role()
    }

    /// Returns the current term.
    pub const fn term(&self) -> Term {
        self.0.term()
    }

    /// Returns the candidate that this node voted for in the current term.
    pub const fn voted_for(&self) -> Option<&PeerId> {
        self.0.voted_for.as_ref()
    }

    /// Returns the current leader, if known.
    pub const fn leader(&self) -> Option<&PeerId> {
        self.0.leader()
    }

    /// Returns the first index that has not been compacted.
    pub const fn first_log_index(&self) -> LogIndex {
        self.0.log.first()
    }

    /// Returns the ID of the last entry, which may not be durable yet.
    pub fn last_log(&self) -> LogId {
        self.0.last_log()
    }

    /// Returns the term of the entry at `index`, or `None` if it is not in the log.
    pub fn term_at(&self, index: LogIndex) -> Option<Term> {
        self.0.log.term_at(index)
    }

    /// Returns the commit index.
    pub const fn committed(&self) -> LogIndex {
        self.0.committed()
    }

    /// Returns this member's incarnation, which changes when it loses data.
    pub const fn incarnation(&self) -> u64 {
        self.0.membership.incarnation
    }

    /// Returns the ID of the last entry in the latest snapshot.
    pub const fn snapshot(&self) -> LogId {
        self.0.last_snapshot_id()
    }

    /// Returns the active configuration.
    pub fn conf(&self) -> &ConfigurationEntry {
        self.0.conf()
    }

    /// Returns whether the node rejects entries until it has saved a snapshot.
    pub const fn exceeds_log_share(&self) -> bool {
        self.0.health.disk.over_share.is_some()
    }

    /// Returns the estimated size of the entries in memory, in bytes.
    pub const fn bytes_in_memory(&self) -> usize {
        self.0.log.bytes_in_memory()
    }

    /// Returns the number of messages that are waiting for a write to become durable.
    pub fn deferred_message_count(&self) -> usize {
        self.0.persist.writes.queue_len()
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
