//! The interface between a node and the forwarding layer, which proposes commands in batches.

use std::sync::Arc;

use jraft_consensus::admission::Input;
use jraft_consensus::admission::batch::{BatchOutcome, CommandBatch};
use jraft_consensus::event::Event;
use jraft_spi::LogId;
use jraft_spi::env::MonoTime;
use tokio::sync::oneshot;

use super::node_impl::NodeImpl;
use crate::error::Error;
use crate::rejection;
use crate::sync::atomic::Ordering;

impl NodeImpl {
    /// Queues a batch for the node driver. The sender's queue and the transport's limit on requests
    /// in flight bound the number of queued batches.
    pub(crate) fn submit_batch(&self, batch: CommandBatch) {
        if let Err(Input::Batch(batch)) = self.inbox.push(Input::Batch(Box::new(batch))) {
            batch.responder.send(BatchOutcome::Rejected(rejection::shutting_down().into()));
        }
    }

    /// Returns a function that reports that the leader has committed a batch of this node. Its
    /// argument is the last entry of the batch.
    pub(crate) fn batch_confirmer(&self) -> impl FnOnce(LogId) + use<> {
        let inbox = Arc::clone(&self.inbox);
        move |last| inbox.send(Event::BatchConfirmed(last))
    }

    /// Returns a channel that receives a value when a graceful shutdown begins. The shutdown waits,
    /// for a limited time, until that value is dropped.
    pub(crate) fn subscribe_to_drain(&self) -> oneshot::Receiver<oneshot::Sender<()>> {
        let (sender, receiver) = oneshot::channel();
        *self.lifecycle.drain_subscriber.lock() = Some(sender);
        receiver
    }

    /// Publishes the number of this member's commands that have no result yet.
    pub(crate) fn record_pending_commands(&self, count: usize) {
        self.metrics.callers.pending_commands.store(count as u64, Ordering::Relaxed);
    }

    /// Returns the length of the proposal queue. In a forwarding group, a command stays in its
    /// queue until it has a result.
    pub(super) fn queued_proposals(&self) -> u64 {
        self.proposals.len() as u64 + self.metrics.callers.pending_commands.load(Ordering::Relaxed)
    }

    /// Counts `count` commands of this member that it has applied. The first one was proposed at
    /// `queued_at`.
    pub(crate) fn record_applied_commands(&self, count: usize, queued_at: MonoTime) {
        self.metrics
            .fsm
            .record_applied_proposals(count as u64, self.env.clock.now().since(queued_at));
    }

    /// Counts a command of this member that has failed without being applied here.
    pub(crate) fn record_failed_command(&self, error: &Error) {
        match error {
            Error::Rejected(rejection) => self.metrics.record_rejected_command(rejection),
            _ => self.metrics.fsm.record_unknown_outcome(),
        }
    }

    /// Counts a command that this leader drops because it has waited too long. Its caller has often
    /// timed out by then, and so counts no rejection.
    pub(crate) fn record_expired_command(&self) {
        self.metrics.count_rejection("expired");
    }
}
