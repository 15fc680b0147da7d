//! The incarnations that peers have reported.
//!
//! An incarnation is the ID of a member's data directory. A member that loses its data gets a new
//! incarnation, so it cannot vote or acknowledge entries under its old identity (see
//! `raft::handler::membership::data_loss`). SOFAJRaft members have no incarnation, and are
//! identified by their peer ID alone.

use std::collections::BTreeMap;

use jraft_spi::PeerId;

/// The incarnations reported in one term.
#[derive(Debug, Default)]
pub(crate) struct Incarnations(BTreeMap<PeerId, u64>);

impl Incarnations {
    /// Records a peer's incarnation. Ignores the value 0, which means that the peer has no
    /// incarnation.
    pub(crate) fn record(&mut self, peer: &PeerId, incarnation: u64) {
        if incarnation != 0 {
            self.0.insert(peer.clone(), incarnation);
        }
    }

    /// Returns the incarnation that the peer reported last.
    pub(crate) fn get(&self, peer: &PeerId) -> Option<u64> {
        self.0.get(peer).copied()
    }
}
