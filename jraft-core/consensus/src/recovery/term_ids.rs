//! Finds members whose logs have different entries with the same index and term.
//!
//! Raft compares logs by index and term, because a term has one leader. A voter that returns with
//! an old copy of its directory has forgotten its vote, and can elect a second one. Each leader
//! therefore generates a random *term ID*. Every node persists the IDs of the latest terms before
//! their entries, and a leader sends its list until it knows where a peer's log matches.
//!
//! A node that has another ID for a term stops with a [log divergence](super::divergence), because
//! each of the two leaders may have acknowledged writes. The IDs outlast the entries, so this also
//! works after both logs were compacted. The tests are in `term_ids.rs`.

use jraft_spi::LogIndex;
use jraft_spi::env::MonoTime;
use jraft_spi::message::TermIds;

use crate::leadership::LeaderOnly;
use crate::node_state::NodeState;

impl NodeState {
    /// Generates the ID of the term that this node has just won. A node without a data directory
    /// cannot return with an old copy, and needs none.
    pub(crate) fn generate_term_id(&mut self, now: MonoTime) {
        if self.data.incarnation != 0 {
            let id = self.generate_id(now);
            self.data.term_ids.insert(self.term, id);
            self.mark_term_ids_changed();
        }
        self.leadership.required_mut().outbound.term_ids = self.data.term_ids.clone();
    }

    /// Adopts the term IDs of a leader.
    ///
    /// # Errors
    ///
    /// Returns the first index from which this node's log may have the entries of another leader of
    /// the same term.
    pub(crate) fn adopt_term_ids(&mut self, leader_ids: &TermIds) -> Result<(), LogIndex> {
        if leader_ids.is_empty() {
            return Ok(());
        }
        // The first entry of each term is a configuration, and a snapshot has the last one.
        if let Some(term) = self.data.term_ids.conflicts(leader_ids).next()
            && let Some(conf) =
                self.log.confs_since(LogIndex::ZERO).find(|conf| conf.id.term >= term)
        {
            return Err(conf.id.index);
        }
        // The IDs of later terms describe no entry here, and may be those of another group.
        let merged = self.data.term_ids.merged(self.log.last().term, leader_ids);
        if merged != self.data.term_ids {
            self.data.term_ids = merged;
            self.mark_term_ids_changed();
        }
        Ok(())
    }
}
