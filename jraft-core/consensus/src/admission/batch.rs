//! Appends batches of commands from the members of a forwarding group.
//!
//! The leader responds to a batch once it is committed. The sender uses that response as a commit
//! index, so it applies its commands without waiting for the next AppendEntries request.

use std::collections::BTreeMap;
use std::fmt;

use bytes::Bytes;
use jraft_spi::env::MonoTime;
use jraft_spi::{HistoryId, LogId, PeerId, Status, Term};

use super::Admission;
use super::output::{AdmissionError, AdmissionStep, Output};
use crate::node_state::NodeState;

/// The maximum number of origins that a leader tracks. Every restart of a member adds one.
const MAX_ORIGINS: usize = 4096;

/// Identifies a batch and its sender.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct BatchHeader {
    /// The batch is appended in this term or not at all.
    pub term: Term,
    /// The sender's history ID. The leader rejects a batch from a group with another history.
    pub history_id: HistoryId,
    /// The member that accepted the commands from the application.
    pub sender: PeerId,
    /// The random ID that the sender generated at startup.
    pub origin: u64,
    /// The sender starts a new epoch after a failure, which invalidates its earlier batches.
    pub epoch: u64,
    /// The position of the batch in its epoch, from 0.
    pub sequence: u64,
}

/// Entries that the leader appends in order, and without a gap. It appends them together or not at
/// all, unless it evaluates them in [rounds](super::rounds).
#[derive(Debug)]
pub struct CommandBatch {
    /// Determines whether the batch directly follows the sender's previous one.
    pub header: BatchHeader,
    /// The payload of each entry, and its checksum if checksums are enabled. Never empty.
    pub payloads: Vec<(Bytes, Option<u64>)>,
    /// When the first command was queued on this node. Used for latency metrics.
    pub queued_at: MonoTime,
    /// Receives the outcome.
    pub responder: BatchResponder,
}

/// The outcome of a [`CommandBatch`].
#[derive(Clone, Debug, PartialEq)]
pub enum BatchOutcome {
    /// All entries are committed. Holds the ID of the last one.
    Committed(LogId),
    /// No entry was appended.
    Rejected(Status),
    /// Any prefix of the entries may commit.
    Unknown(Status),
}

/// Receives a [`BatchOutcome`] on the event loop. It runs transport code, so handlers must move it
/// into an output.
pub struct BatchResponder(pub Box<dyn FnOnce(BatchOutcome) + Send + Sync>);

impl BatchResponder {
    /// Delivers `outcome`. Do not call this under the node lock.
    #[inline]
    pub fn send(self, outcome: BatchOutcome) {
        (self.0)(outcome);
    }
}

impl fmt::Debug for BatchResponder {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("BatchResponder")
    }
}

/// A batch that is appended but not yet committed.
#[derive(Debug)]
pub struct AppendedBatch {
    /// The ID of its last entry. The batch is committed when that entry is.
    pub last: LogId,
    /// The number of its entries.
    pub len: u64,
    /// When the first command was queued on this node. Used for latency metrics.
    pub queued_at: MonoTime,
    /// Receives the outcome, once the batch commits or this leader steps down.
    pub responder: BatchResponder,
}

/// The last batch that a leader accepted from each origin in its term.
#[derive(Debug, Default)]
pub(super) struct BatchOrder(BTreeMap<u64, LastBatch>);

#[derive(Debug)]
struct LastBatch {
    epoch: u64,
    /// The position of the next batch in that epoch, or `None` if the epoch has ended.
    next_sequence: Option<u64>,
    accepted_at: MonoTime,
}

impl BatchOrder {
    /// Accepts a batch if it directly follows the last one of its origin, or starts a later epoch.
    fn try_accept(&mut self, header: &BatchHeader, now: MonoTime) -> bool {
        let BatchHeader { origin, epoch, sequence, .. } = *header;
        let is_next = match self.0.get(&origin) {
            Some(last) if epoch < last.epoch => false,
            Some(last) if epoch == last.epoch => Some(sequence) == last.next_sequence,
            _ => sequence == 0,
        };
        if is_next {
            let next_sequence = Some(sequence + 1);
            self.0.insert(origin, LastBatch { epoch, next_sequence, accepted_at: now });
            self.evict_least_recent();
        }
        is_next
    }

    /// Accepts no further batch of the current epochs, so each sender must start a new one.
    pub(super) fn end_epochs(&mut self) {
        for last in self.0.values_mut() {
            last.next_sequence = None;
        }
    }

    /// Forgetting an origin is unsafe only if one of its requests is still in transit after
    /// [`MAX_ORIGINS`] other processes have started.
    fn evict_least_recent(&mut self) {
        if self.0.len() > MAX_ORIGINS
            && let Some((&origin, _)) = self.0.iter().min_by_key(|(_, last)| last.accepted_at)
        {
            self.0.remove(&origin);
        }
    }
}

impl Admission {
    /// Appends all entries of a batch, or none. Queues the batch instead if proposals must wait.
    pub(super) fn on_batch(
        &mut self,
        batch: CommandBatch,
        state: &mut NodeState,
        step: &mut AdmissionStep,
    ) {
        if let Err(error) = self.admit_batch(&batch.header, state, step.raft.now) {
            step.push(Output::BatchRejected { responder: batch.responder, error });
            return;
        }
        if self.queues_proposals(state) {
            self.queue.push_batch(batch);
            return;
        }

        assert_eq!(self.queued_bytes(), 0, "a batch must not overtake queued proposals");
        let CommandBatch { payloads, queued_at, responder, .. } = batch;
        let len = payloads.len() as u64;
        state.append_payloads(payloads, &mut step.raft);
        let last = state.last_log();
        step.push(Output::BatchAppended(AppendedBatch { last, len, queued_at, responder }));
    }

    /// Checks that this node can append the batch. If so, records it as the last one of its origin.
    fn admit_batch(
        &mut self,
        header: &BatchHeader,
        state: &NodeState,
        now: MonoTime,
    ) -> Result<(), AdmissionError> {
        if let Some(reason) = state.proposal_rejection_reason(now) {
            return Err(AdmissionError::Raft(reason));
        }
        state.check_expected_term(Some(header.term)).map_err(AdmissionError::Raft)?;
        if header.sender != *state.me() {
            check_batch_sender(header, state)?;
        }
        self.check_room_in_queue(state)?;

        let is_in_order = self.batch_order.try_accept(header, now);
        if is_in_order { Ok(()) } else { Err(AdmissionError::OutOfOrder) }
    }
}

/// Rejects a sender that would not apply the new entries soon. Its callers then get a rejection and
/// can retry on another member, instead of an unknown outcome.
fn check_batch_sender(header: &BatchHeader, state: &NodeState) -> Result<(), AdmissionError> {
    if !state.replicates_to(&header.sender, header.history_id) {
        return Err(AdmissionError::NotMember(header.sender.clone()));
    }
    if state.is_catching_up(&header.sender) {
        return Err(AdmissionError::CatchingUp(header.sender.clone()));
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn accepts(order: &mut BatchOrder, origin: u64, (epoch, sequence): (u64, u64)) -> bool {
        let (term, history_id, sender) = (Term(1), HistoryId::UNKNOWN, "a:1".parse().unwrap());
        let header = BatchHeader { term, history_id, sender, origin, epoch, sequence };
        order.try_accept(&header, MonoTime::from_nanos(origin))
    }

    #[test]
    fn accepts_only_consecutive_batches_of_latest_epoch() {
        let mut order = BatchOrder::default();
        let batches = [(1, 1), (1, 0), (1, 0), (1, 2), (1, 1), (3, 1), (3, 0), (1, 2), (2, 0)];
        let accepted: Vec<_> =
            batches.into_iter().filter(|batch| accepts(&mut order, 7, *batch)).collect();
        assert_eq!(accepted, [(1, 0), (1, 1), (3, 0)]);
        assert!(accepts(&mut order, 8, (1, 0)), "origins must be independent");
    }

    #[test]
    fn evicts_least_recent_origin() {
        let mut order = BatchOrder::default();
        assert!((0..=MAX_ORIGINS as u64).all(|origin| accepts(&mut order, origin, (1, 0))));
        assert_eq!(order.0.len(), MAX_ORIGINS);
        assert!(!accepts(&mut order, 0, (1, 1)) && accepts(&mut order, 1, (1, 1)));
    }
}
