//! What a node writes to its disk: term and vote, and changes of the log, in the order of its decisions.

use jraft_spi::storage::RaftMeta;
use jraft_spi::{LogIndex, PeerId, Term};

use crate::raft::state::effect::{Effect, LogChange, Step, Write};
use crate::raft::state::ids::JobNumber;
use crate::raft::state::node_state::{NodeState, Unsettled};
use crate::raft::state::replication::after_persist::Deferred;

impl NodeState {
    /// Term and vote change here and nowhere else. The change is saved before anything that is decided later.
    pub(in crate::raft) fn set_term_and_vote(&mut self, term: Term, voted_for: Option<PeerId>) {
        assert!(term >= self.term, "a term never falls: {term} after {}", self.term);
        let kept = self.voted_for.is_none() || self.voted_for == voted_for;
        assert!(term > self.term || kept, "a vote is given once in a term");
        self.change_meta();
        self.term = term;
        self.voted_for = voted_for;
    }

    /// What this node promises next waits until the length of the lease is durable.
    pub(in crate::raft) fn remember_lease(&mut self, ms: u64) {
        if ms > self.longest_lease_ms {
            self.change_meta();
            self.longest_lease_ms = ms;
        }
    }

    pub(in crate::raft) fn change_meta(&mut self) {
        if !self.meta_changed {
            self.meta_changed = true;
            self.gate.issue_meta();
        }
    }

    pub(in crate::raft) fn save_meta(&mut self, step: &mut Step) {
        let learnt_group = std::mem::take(&mut self.learnt_group);
        let ticket = match std::mem::take(&mut self.meta_changed) {
            true => self.gate.meta_ticket(),
            false if learnt_group => self.gate.issue(),
            false => return,
        };
        if !self.lease.binds_from_before(step.now) {
            self.longest_lease_ms = self.lease.longest_ms;
        }
        let is_directory = self.incarnation == self.directory;
        let incarnation = if is_directory { 0 } else { self.incarnation };
        let mut meta = RaftMeta::new(self.term, self.voted_for.clone());
        meta.longest_lease_ms = self.longest_lease_ms;
        meta.cluster_id = self.cluster_id;
        meta.forced_conf = self.reset.clone();
        meta.incarnation = incarnation;
        meta.divergence = self.divergence.clone();
        self.disk.writes(ticket, step.now);
        step.push(Effect::Write { write: Write::Meta(meta), ticket });
    }

    /// Hands a change of the log to the disk, after which the log ends at `last`.
    pub(in crate::raft) fn write_log(&mut self, write: Write, last: LogIndex, step: &mut Step) {
        self.save_meta(step);
        let ticket = self.gate.issue();
        self.log.hand_over(ticket, last);
        self.disk.writes(ticket, step.now);
        step.push(Effect::Write { write, ticket });
    }

    /// Hands what was appended in this turn to the disk.
    pub(in crate::raft) fn write_unwritten(&mut self, step: &mut Step) {
        for slice in self.log.take_unwritten() {
            let last = slice.last();
            self.write_log(Write::Log(LogChange::Append(slice)), last, step);
        }
    }

    /// Finishes an install that the end of the process has interrupted.
    pub(in crate::raft) fn settle_snapshot(&mut self, step: &mut Step) {
        let Some(unsettled) = self.unsettled.take() else { return };
        if unsettled == Unsettled::LogMustGo {
            let end = self.log.last().index;
            self.write_log(Write::Log(LogChange::Reset(end.next())), end, step);
        }
        let promise = Deferred::Settle(JobNumber::default());
        self.promise(self.gate.newest_ticket(), promise, step);
    }

    /// What was decided and not handed to the disk yet never gets there.
    pub(in crate::raft) fn forget_unwritten(&mut self) {
        (self.meta_changed, self.learnt_group) = (false, false);
        self.log.forget_unwritten();
    }
}
