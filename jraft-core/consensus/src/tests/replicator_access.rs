//! Test-only accessors for the replicators of a node.

use jraft_spi::PeerId;

use crate::node_state::NodeState;
use crate::replication::replicator::Replicator;

impl NodeState {
    /// Returns the replicators, of which only a leader has any.
    pub(super) fn replicators(&self) -> impl Iterator<Item = &Replicator> {
        self.leadership.iter().flat_map(|leadership| leadership.replicators())
    }

    pub(super) fn replicator(&self, peer: &PeerId) -> &Replicator {
        self.replicators()
            .find(|replicator| replicator.peer == *peer)
            .expect("the peer must have a replicator")
    }
}
