//! What a node writes to its disk: term and vote, and changes of the log, in the order of its decisions.

use jraft_spi::storage::RaftMeta;
use jraft_spi::{LogIndex, PeerId, Term};

use crate::raft::state::effect::{Effect, LogChange, Step, Write};
use crate::raft::state::ids::JobNumber;
use crate::raft::state::node_state::NodeState;
use crate::raft::state::snapshot::InterruptedInstall;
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
        if ms > self.read.persisted_lease_ms {
            self.change_meta();
            self.read.persisted_lease_ms = ms;
        }
    }

    pub(in crate::raft) fn change_meta(&mut self) {
        if !self.persist.meta_changed {
            self.persist.meta_changed = true;
            self.persist.writes.issue_meta();
        }
    }

    pub(in crate::raft) fn save_meta(&mut self, step: &mut Step) {
        let membership_changed = std::mem::take(&mut self.persist.membership_changed);
        let ticket = match std::mem::take(&mut self.persist.meta_changed) {
            true => self.persist.writes.meta_ticket(),
            false if membership_changed => self.persist.writes.issue(),
            false => return,
        };
        if !self.read.lease.binds_from_before(step.now) {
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
        self.health.disk.writes(ticket, step.now);
        step.push(Effect::Write { write: Write::Meta(meta), ticket });
    }

    /// Hands a change of the log to the disk, after which the log ends at `last`.
    pub(in crate::raft) fn write_log(&mut self, write: Write, last: LogIndex, step: &mut Step) {
        self.save_meta(step);
        let ticket = self.persist.writes.issue();
        self.log.hand_over(ticket, last);
        self.health.disk.writes(ticket, step.now);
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
        let Some(install) = self.snapshots.interrupted_install.take() else { return };
        if install == InterruptedInstall::LogNeedsReset {
            let end = self.log.last().index;
            self.write_log(Write::Log(LogChange::Reset(end.next())), end, step);
        }
        let promise = Deferred::Settle(JobNumber::default());
        self.promise(self.persist.writes.newest_ticket(), promise, step);
    }

    /// What was decided and not handed to the disk yet never gets there.
    pub(in crate::raft) fn forget_unwritten(&mut self) {
        (self.persist.meta_changed, self.persist.membership_changed) = (false, false);
        self.log.forget_unwritten();
    }
}
