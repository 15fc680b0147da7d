//! Issues the writes that persist the term, the vote and the log, in the order in which the node
//! made the changes.

use jraft_spi::storage::RaftMeta;
use jraft_spi::{LogIndex, PeerId, Term};

use crate::effect::{Effect, LogChange, Step, Write};
use crate::node_state::NodeState;

impl NodeState {
    /// Sets the term and the vote. No other function may change them. They are persisted before any
    /// later write.
    pub(crate) fn set_term_and_vote(&mut self, term: Term, voted_for: Option<PeerId>) {
        assert!(term >= self.term, "term must not decrease: {term} after {}", self.term);
        let keeps_vote = self.voted_for.is_none() || self.voted_for == voted_for;
        assert!(term > self.term || keeps_vote, "a node must not vote twice in one term");
        self.mark_meta_changed();
        self.term = term;
        self.voted_for = voted_for;
    }

    /// Marks `RaftMeta` as changed. `persist_meta` issues the write later, but its ID is allocated
    /// now, which lets outgoing messages be held back until that write is durable.
    pub(crate) fn mark_meta_changed(&mut self) {
        if !self.persist.meta_changed {
            self.persist.meta_changed = true;
            self.persist.writes.allocate_meta_write_id();
        }
    }

    /// Like [`Self::mark_meta_changed`], for a change for which no message needs to wait.
    pub(crate) const fn mark_membership_changed(&mut self) {
        self.persist.membership_changed = true;
    }

    /// Makes the next write to the log persist the term IDs first.
    pub(crate) const fn mark_term_ids_changed(&mut self) {
        self.persist.term_ids_changed = true;
    }

    /// Persists `RaftMeta` if it has changed.
    pub(crate) fn persist_meta(&mut self, step: &mut Step) {
        // A change of the history ID or of the forced configuration (set by `reset_peers`) must
        // also be written. No message waits for such a change, so its write has no ID yet.
        let membership_changed = std::mem::take(&mut self.persist.membership_changed);
        let write_id = if std::mem::take(&mut self.persist.meta_changed) {
            self.persist.writes.meta_write_id()
        } else if membership_changed {
            self.persist.writes.allocate_write_id()
        } else {
            return;
        };

        self.read.lower_persisted_lease(step.now);
        self.health.disk.start_timing(write_id, step.now);
        step.push(Effect::Write { write: Write::Meta(Box::new(self.current_meta())), write_id });
    }

    /// Returns everything that this node persists besides its log and its snapshots.
    fn current_meta(&self) -> RaftMeta {
        // The incarnation is stored as 0 if it equals the ID of the data directory.
        let is_directory_id = self.data.incarnation == self.data.directory_id;
        let mut meta = RaftMeta::new(self.term, self.voted_for.clone());
        meta.longest_lease_ms = self.read.persisted_lease_ms;
        meta.history_id = self.data.history_id;
        meta.forced_conf = self.membership.forced_conf.clone();
        meta.confirmed_as = self.membership.confirmed_as.clone();
        meta.copy_of = self.membership.copy_of.clone();
        meta.seeks_vote = self.membership.seeks_vote;
        meta.restored_as = self.data.restored_as;
        meta.term_ids = self.data.term_ids.clone();
        meta.incarnation = if is_directory_id { 0 } else { self.data.incarnation };
        meta.lost_data = self.data.lost_data;
        // Once the log is reset, it starts after the snapshot, so a lost snapshot leaves a gap.
        meta.min_last_index = self.persist.pending_log_reset.map_or(LogIndex::ZERO, LogIndex::prev);
        meta.start_method = Some(self.setup.start_method);
        meta.time_at_boot = self.shared.time.at_boot;
        meta.divergence = self.data.divergence.clone();
        meta.hash_differed_at = self.data.diverged.hash_differed_at;
        meta.replay_differed_at = self.data.diverged.replay_differed_at;
        meta.mismatch_at = self.data.diverged.mismatch_at;
        meta
    }

    /// Issues a log write, after which the log ends at `last`. If `RaftMeta` has changed, its write
    /// is issued first.
    pub(crate) fn persist_log_change(&mut self, write: Write, last: LogIndex, step: &mut Step) {
        assert!(last <= self.log.last().index, "a write must not go beyond the log in memory");
        self.persist.membership_changed |= std::mem::take(&mut self.persist.term_ids_changed);
        self.persist_meta(step);
        if let Some(next) = self.persist.pending_log_reset.take() {
            self.persist_log_change(Write::Log(LogChange::Reset(next)), next.prev(), step);
        }
        let write_id = self.persist.writes.allocate_write_id();
        self.log.record_write(write_id, last);
        self.health.disk.start_timing(write_id, step.now);
        step.push(Effect::Write { write, write_id });
    }

    /// Issues the writes for the entries that were appended since the last call.
    pub(crate) fn persist_new_entries(&mut self, step: &mut Step) {
        for slice in self.log.take_unwritten() {
            let last = slice.last();
            self.persist_log_change(Write::Log(LogChange::Append(slice)), last, step);
        }
    }

    /// Discards the changes for which no write has been issued yet.
    pub(crate) fn discard_unwritten_changes(&mut self) {
        self.persist.meta_changed = false;
        self.persist.membership_changed = false;
        self.log.discard_unwritten_changes();
    }
}
