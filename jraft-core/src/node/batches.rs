//! The interface between a node and the forwarding layer, which proposes commands in batches.

use jraft_spi::LogId;
use tokio::sync::oneshot;

use super::node_impl::NodeImpl;
use crate::closure::Rejection;
use crate::raft::state::event::Event;
use crate::raft::state::replication::batch::{BatchOutcome, CommandBatch};
use crate::sync::atomic::Ordering;

impl NodeImpl {
    /// Queues a batch for the node driver. The sender's queue and the transport's limit on requests
    /// in flight bound the number of queued batches.
    pub(crate) fn submit_batch(&self, batch: CommandBatch) {
        if let Err(Event::Batch(batch)) = self.inbox.push(Event::Batch(Box::new(batch))) {
            batch.responder.send(BatchOutcome::Rejected(Rejection::shutting_down().into()));
        }
    }

    /// Reports that the leader has committed a batch of this node, which ends with the entry
    /// `last`.
    pub(crate) fn confirm_batch(&self, last: LogId) {
        self.inbox.send(Event::BatchConfirmed(last));
    }

    /// Returns a channel that receives a value when a graceful shutdown begins. The shutdown waits,
    /// for a limited time, until that value is dropped.
    pub(crate) fn subscribe_to_drain(&self) -> oneshot::Receiver<oneshot::Sender<()>> {
        let (sender, receiver) = oneshot::channel();
        *self.lifecycle.drain_subscriber.lock() = Some(sender);
        receiver
    }

    /// Publishes the number of commands that wait to be sent to the leader.
    pub(crate) fn record_unsent_commands(&self, count: usize) {
        self.metrics.iteration.unsent_commands.store(count as u64, Ordering::Relaxed);
    }

    /// Returns the number of proposals that this node has queued but not yet appended or forwarded.
    pub(super) fn queued_proposals(&self) -> u64 {
        self.proposals.len() as u64 + self.metrics.iteration.unsent_commands.load(Ordering::Relaxed)
    }

    /// Counts a proposal that was rejected because its queue was full.
    pub(crate) fn record_full_queue(&self) {
        self.metrics.callers.busy_rejections.add(1);
    }
}
