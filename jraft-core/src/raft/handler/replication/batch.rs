//! Appends batches of commands from the members of a forwarding group, and commits them on the
//! member that sent them.
//!
//! The leader responds to a batch once it is committed. The sender uses that response as a commit
//! index, so it applies its commands without waiting for the next AppendEntries request.

use jraft_spi::{LogEntry, LogId};

use crate::node_status::Role;
use crate::raft::state::effect::{Effect, Step};
use crate::raft::state::log::BatchSizer;
use crate::raft::state::node_state::NodeState;
use crate::raft::state::reason::Reason;
use crate::raft::state::replication::batch::{
    AppendedBatch, BatchError, BatchHeader, CommandBatch,
};

impl NodeState {
    /// Appends all entries of a batch, or none.
    pub(in crate::raft) fn on_batch(&mut self, batch: CommandBatch, step: &mut Step) {
        let CommandBatch { header, payloads, queued_at, responder } = batch;
        let len = payloads.len() as u64;
        if let Err(reason) = self.admit_batch(&header, step) {
            return step.push(Effect::BatchRejected { responder, reason });
        }
        let limit =
            self.leadership.as_ref().expect("a leader must have leader state").batch_limit();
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
        step.push(Effect::BatchAppended(AppendedBatch { last: id, len, queued_at, responder }));
    }

    fn admit_batch(&mut self, header: &BatchHeader, step: &Step) -> Result<(), Reason> {
        self.proposal_rejection_reason().map_or(Ok(()), Err)?;
        if header.term != self.term {
            return Err(Reason::TermMismatch { expected: header.term, current: self.term });
        }
        if header.sender != *self.setup.me() {
            self.check_batch_sender(header).map_err(Reason::Batch)?;
        }
        let leadership = self.leadership.as_mut().expect("a leader must have leader state");
        let is_in_order = leadership.batch_order.try_accept(header, step.now);
        if is_in_order { Ok(()) } else { Err(Reason::Batch(BatchError::OutOfOrder)) }
    }

    /// Rejects a sender that would not apply the new entries soon. Its callers then get a rejection
    /// and can retry on another member, instead of an unknown outcome.
    fn check_batch_sender(&self, header: &BatchHeader) -> Result<(), BatchError> {
        let leadership = self.leadership.as_ref().expect("a leader must have leader state");
        let is_same_group = !header.cluster_id.conflicts_with(leadership.outbound.cluster_id);
        match leadership.replicators.get(&header.sender).filter(|_| is_same_group) {
            None => Err(BatchError::NotMember(header.sender.clone())),
            Some(replicator)
                if replicator.is_catching_up(self.log.first_in_memory(), self.log.last().index) =>
            {
                Err(BatchError::CatchingUp(header.sender.clone()))
            }
            Some(_) => Ok(()),
        }
    }

    /// Commits up to the last entry that the leader has confirmed in the response to a batch.
    /// Called in every iteration, because the response can overtake the entries.
    pub(in crate::raft::handler) fn commit_confirmed_batches(&mut self, step: &mut Step) {
        let confirmed = self.last_confirmed_batch;
        // A log that ends in an entry of this term is a prefix of the log of this term's leader.
        if confirmed.index > self.committed()
            && self.role == Role::Follower
            && self.leader.is_some()
            && confirmed.term == self.term
            && self.log.last().term == confirmed.term
        {
            self.commit_as_follower(confirmed.index, step);
        }
    }
}
