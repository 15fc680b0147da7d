//! `Incarnations`: who the peers say they are. A member that lost its data must not vote or acknowledge under its old name.
//!
//! Each data directory has a number, its incarnation. Nodes send it with their answers, and configuration entries record that of each
//! voter. From then on only what comes from this data directory counts. SOFAJRaft knows nothing of this: its members are known by their
//! names alone.

use std::collections::BTreeMap;

use jraft_spi::PeerId;

/// What peers said in one term.
#[derive(Debug, Default)]
pub(crate) struct Incarnations(BTreeMap<PeerId, u64>);

impl Incarnations {
    /// A peer says who it is.
    pub(crate) fn learn(&mut self, peer: &PeerId, incarnation: u64) {
        if incarnation != 0 {
            self.0.insert(peer.clone(), incarnation);
        }
    }

    /// Who the peer was when it spoke last.
    pub(crate) fn of(&self, peer: &PeerId) -> Option<u64> {
        self.0.get(peer).copied()
    }
}
