//! Appends proposals to the leader's log (`NodeImpl#executeApplyingTasks` in SOFAJRaft).
//!
//! The last methods of this file are for a caller that decides itself what to append, and when.

use bytes::Bytes;
use jraft_spi::env::MonoTime;
use jraft_spi::message::EntryBatch;
use jraft_spi::{HistoryId, LogEntry, LogId, PeerId, Term};

use crate::completion::{AcceptedTask, ProposedTask};
use crate::effect::{Effect, Step};
use crate::leadership::LeaderOnly;
use crate::log::{BatchSizer, EntrySlice, EntrySlices};
use crate::node_state::NodeState;
use crate::node_status::Role;
use crate::reason::Reason;

impl NodeState {
    /// Appends `tasks` in order, or rejects them, and leaves the vector empty. The entries are
    /// persisted and replicated at the end of the step, by [`Self::after_events`].
    pub fn on_proposals(&mut self, tasks: &mut Vec<ProposedTask>, step: &mut Step) {
        if let Some(reason) = self.proposal_rejection_reason(step.now) {
            for task in tasks.drain(..) {
                step.push(Effect::Rejected { task, reason: reason.clone() });
            }
            return;
        }

        // Split the entries into batches that each fit into one AppendEntries request, so that the
        // same batch can be written to disk and sent to every peer without copying.
        let limit = self.leadership.required().batch_limit();
        let mut sizer = BatchSizer::new(limit);
        let mut id = LogId::new(self.log.last().index, self.term);
        let mut entries = Vec::new();
        let mut accepted_tasks = Vec::with_capacity(tasks.len());
        let mut log_full_rejection = None;
        for task in tasks.drain(..) {
            if let Some(reason) = &log_full_rejection {
                step.push(Effect::Rejected { task, reason: Reason::clone(reason) });
                continue;
            }
            if let Err(reason) = self.check_expected_term(task.expected_term) {
                step.push(Effect::Rejected { task, reason });
                continue;
            }

            id.index = id.index.next();
            let mut entry = LogEntry::data(id, task.data);
            entry.checksum = task.data_checksum.map(|checksum| entry.checksum_with(checksum));
            if !sizer.try_add(&entry) {
                self.append_as_leader(std::mem::take(&mut entries), step);
                log_full_rejection = self.is_log_full().then(|| self.log_full_reason());
                sizer = BatchSizer::new(limit);
                sizer.try_add(&entry);
            }
            entries.push(entry);
            accepted_tasks.push(AcceptedTask { id, done: task.done, context: task.context });
        }

        if !entries.is_empty() {
            self.append_as_leader(entries, step);
            step.push(Effect::Accepted(accepted_tasks));
        }
    }

    /// Appends one entry for each payload and its checksum.
    pub(crate) fn append_payloads(&mut self, payloads: Vec<(Bytes, Option<u64>)>, step: &mut Step) {
        let limit = self.leadership.required().batch_limit();
        let mut sizer = BatchSizer::new(limit);
        let mut id = LogId::new(self.log.last().index, self.term);
        let mut entries = Vec::with_capacity(payloads.len());
        for (data, data_checksum) in payloads {
            id.index = id.index.next();
            let mut entry = LogEntry::data(id, data);
            entry.checksum = data_checksum.map(|checksum| entry.checksum_with(checksum));
            if !sizer.try_add(&entry) {
                self.append_as_leader(std::mem::take(&mut entries), step);
                sizer = BatchSizer::new(limit);
                sizer.try_add(&entry);
            }
            entries.push(entry);
        }
        self.append_as_leader(entries, step);
    }

    /// Returns the reason why the node cannot accept proposals, or `None` if it can.
    ///
    /// The log is *full* if its in-memory entries exceed their size limit or the disk is full.
    /// Rejecting proposals then provides backpressure.
    pub(crate) fn proposal_rejection_reason(&self, now: MonoTime) -> Option<Reason> {
        match self.role {
            Role::Leader if self.health.halt.is_some() => self.halt_reason(),
            Role::Leader if self.is_log_full() => Some(self.log_full_reason()),
            // With a database, it depends on the command whether it needs space.
            Role::Leader if self.has_database() => None,
            Role::Leader => self.space_shortage(now).map(Reason::DiskFull),
            Role::Transferring => Some(Reason::TransferInProgress),
            Role::ShuttingDown | Role::Shutdown => Some(Reason::ShuttingDown(self.id().clone())),
            _ => Some(Reason::NotLeader),
        }
    }

    /// Fails if a proposal is valid only in a term other than the current one.
    pub(crate) fn check_expected_term(&self, expected_term: Option<Term>) -> Result<(), Reason> {
        match expected_term {
            Some(expected) if expected != self.term => {
                Err(Reason::TermMismatch { expected, current: self.term })
            }
            _ => Ok(()),
        }
    }

    /// Appends new entries to the leader's log.
    pub(crate) fn append_as_leader(&mut self, entries: Vec<LogEntry>, step: &mut Step) {
        assert!(self.leadership.is_some(), "only a leader may create entries");
        self.log.append(EntrySlice::new(EntryBatch::new(entries)));
        assert_eq!(self.log.last().term, self.term, "a leader must create entries of its own term");
        self.activate_latest_conf(step);
    }

    /// Appends an entry without a command, because the leader needs its log to advance.
    pub(crate) fn append_no_op(&mut self, step: &mut Step) {
        let id = LogId::new(self.log.last().index.next(), self.term);
        let entry = self.with_checksum(LogEntry::no_op(id));
        self.append_as_leader(vec![entry], step);
    }

    /// Adds a checksum to an entry that the leader has created itself, if checksums are enabled.
    pub(crate) fn with_checksum(&self, entry: LogEntry) -> LogEntry {
        if self.setup.options.raft.enable_log_entry_checksum {
            entry.with_checksum()
        } else {
            entry
        }
    }

    /// Returns the current term if this node is its leader, even during a leadership transfer.
    pub(crate) fn leading_term(&self) -> Option<Term> {
        self.leadership.is_some().then_some(self.term)
    }

    /// Returns the entries of this leader's log that follow the commit index.
    pub(crate) fn uncommitted(&self) -> EntrySlices {
        let first = self.committed().next();
        let is_in_memory = self.log.first_in_memory() <= first;
        assert!(is_in_memory, "a leader must keep its uncommitted entries in memory");
        self.log.slices(first, self.log.last().index)
    }

    /// Returns whether this leader replicates to `peer`, and `history_id` is of the same group.
    pub(crate) fn replicates_to(&self, peer: &PeerId, history_id: HistoryId) -> bool {
        let leadership = self.leadership.required();
        !history_id.conflicts_with(leadership.outbound.history_id)
            && leadership.replicators.contains_key(peer)
    }

    /// Returns whether a peer of this leader lags so far that new entries would not reach it soon.
    pub(crate) fn is_catching_up(&self, peer: &PeerId) -> bool {
        self.leadership.required().replicators.get(peer).is_some_and(|replicator| {
            replicator.is_catching_up(self.log.first_in_memory(), self.log.last().index)
        })
    }

    /// Records whether the caller is computing entries for this leader. A leadership transfer would
    /// discard that work, so one that is not urgent waits for it.
    pub(crate) fn set_preparing_entries(&mut self, is_preparing: bool) {
        self.leadership.required_mut().is_preparing_entries = is_preparing;
    }
}
