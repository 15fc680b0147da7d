//! What a node writes to its disk: term and vote, and changes of the log, in the order of its decisions.

use jraft_spi::storage::RaftMeta;
use jraft_spi::{LogIndex, PeerId, Term};

use crate::raft::state::effect::{Effect, LogChange, Step, Write};
use crate::raft::state::ids::JobId;
use crate::raft::state::node_state::NodeState;
use crate::raft::state::replication::after_persist::Deferred;
use crate::raft::state::snapshot::InterruptedInstall;

impl NodeState {
    /// Term and vote change here and nowhere else. The change is saved before anything that is decided later.
    pub(in crate::raft) fn set_term_and_vote(&mut self, term: Term, voted_for: Option<PeerId>) {
        assert!(term >= self.term, "a term never falls: {term} after {}", self.term);
        let keeps_vote = self.voted_for.is_none() || self.voted_for == voted_for;
        assert!(term > self.term || keeps_vote, "a vote is given once in a term");
        self.mark_meta_changed();
        self.term = term;
        self.voted_for = voted_for;
    }

    /// What this node promises next waits until the length of the lease is durable.
    pub(in crate::raft) fn persist_lease_duration(&mut self, ms: u64) {
        if ms > self.read.persisted_lease_ms {
            self.mark_meta_changed();
            self.read.persisted_lease_ms = ms;
        }
    }

    pub(in crate::raft) fn mark_meta_changed(&mut self) {
        if !self.persist.meta_changed {
            self.persist.meta_changed = true;
            self.persist.writes.issue_meta();
        }
    }

    pub(in crate::raft) fn persist_meta(&mut self, step: &mut Step) {
        let membership_changed = std::mem::take(&mut self.persist.membership_changed);
        let write_id = match std::mem::take(&mut self.persist.meta_changed) {
            true => self.persist.writes.meta_write_id(),
            false if membership_changed => self.persist.writes.issue(),
            false => return,
        };
        if !self.read.lease.is_active_from_restart(step.now) {
            self.read.persisted_lease_ms = self.read.lease.longest_ms;
        }
        let is_directory = self.membership.incarnation == self.membership.directory_id;
        let incarnation = if is_directory { 0 } else { self.membership.incarnation };
        let mut meta = RaftMeta::new(self.term, self.voted_for.clone());
        meta.longest_lease_ms = self.read.persisted_lease_ms;
        meta.cluster_id = self.membership.cluster_id;
        meta.forced_conf = self.membership.forced_conf.clone();
        meta.incarnation = incarnation;
        meta.divergence = self.membership.divergence.clone();
        self.health.disk.writes(write_id, step.now);
        step.push(Effect::Write { write: Write::Meta(meta), write_id });
    }

    /// Hands a change of the log to the disk, after which the log ends at `last`.
    pub(in crate::raft) fn persist_log_change(
        &mut self,
        write: Write,
        last: LogIndex,
        step: &mut Step,
    ) {
        self.persist_meta(step);
        let write_id = self.persist.writes.issue();
        self.log.record_write(write_id, last);
        self.health.disk.writes(write_id, step.now);
        step.push(Effect::Write { write, write_id });
    }

    /// Hands what was appended in this turn to the disk.
    pub(in crate::raft) fn persist_new_entries(&mut self, step: &mut Step) {
        for slice in self.log.take_unwritten() {
            let last = slice.last();
            self.persist_log_change(Write::Log(LogChange::Append(slice)), last, step);
        }
    }

    /// Finishes an install that the end of the process has interrupted.
    pub(in crate::raft) fn finish_interrupted_install(&mut self, step: &mut Step) {
        let Some(install) = self.snapshots.interrupted_install.take() else { return };
        if install == InterruptedInstall::LogNeedsReset {
            let end = self.log.last().index;
            self.persist_log_change(Write::Log(LogChange::Reset(end.next())), end, step);
        }
        let deferred = Deferred::ClearMarker(JobId::default());
        self.defer_until_persisted(self.persist.writes.last_write_id(), deferred, step);
    }

    /// What was decided and not handed to the disk yet never gets there.
    pub(in crate::raft) fn discard_unwritten(&mut self) {
        (self.persist.meta_changed, self.persist.membership_changed) = (false, false);
        self.log.discard_unwritten();
    }
}
