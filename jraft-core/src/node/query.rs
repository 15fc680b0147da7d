//! Queries: closures of the application that run on the FSM worker once an index is applied.

use std::panic::{AssertUnwindSafe, catch_unwind, resume_unwind};
use std::sync::Arc;

use jraft_consensus::Rejection;
use jraft_spi::{LogIndex, RaftError, Status};
use tokio::sync::oneshot;

use super::node_impl::NodeImpl;
use crate::rejection;
use crate::worker::fsm::waiters::{Awaited, Limit, WaiterId};

/// Why a read has timed out although its index is applied.
pub(crate) const STATE_MACHINE_IS_BUSY: &str =
    "the state machine of this member is busy, and has not run the read yet";

impl NodeImpl {
    /// Returns the limit of a read that starts now: `request_timeout_ms`.
    pub(crate) fn read_limit(&self) -> Limit {
        Limit::Deadline(self.env.clock.now() + self.request_timeout(), |index, applied| {
            let message = if index > applied {
                format!("this member has not applied entry {index} yet (applied index {applied})")
            } else {
                STATE_MACHINE_IS_BUSY.to_owned()
            };
            Status::new(RaftError::ETIMEDOUT, message)
        })
    }

    /// Runs `f` on the FSM worker once `index` is applied, within the limit of a read.
    pub(crate) async fn read_at<T: Send + 'static>(
        self: &Arc<Self>,
        index: LogIndex,
        f: impl FnOnce() -> T + Send + 'static,
    ) -> Result<T, Rejection> {
        self.query_when_applied(index, self.read_limit(), || Ok(f())).result().await
    }

    /// Runs `query` on the FSM worker once it is due. A panic continues in the caller.
    pub(crate) fn query_when_applied<T: Send + 'static>(
        self: &Arc<Self>,
        awaited: impl Into<Awaited>,
        limit: Limit,
        query: impl FnOnce() -> Result<T, Status> + Send + 'static,
    ) -> PendingQuery<'_, T> {
        let (sender, receiver) = oneshot::channel();
        // Sending fails if the caller has just dropped its future.
        let callback = move |result: Result<(), Status>| {
            drop(sender.send(catch_unwind(AssertUnwindSafe(|| result.and_then(|()| query())))));
        };
        let id = self.when_applied(awaited, limit, Box::new(callback));
        PendingQuery { node: self, id, receiver }
    }
}

/// A query that waits for its index. Dropping this value cancels the query and frees its memory.
pub(crate) struct PendingQuery<'a, T> {
    node: &'a NodeImpl,
    id: WaiterId,
    receiver: oneshot::Receiver<std::thread::Result<Result<T, Status>>>,
}

impl<T> PendingQuery<'_, T> {
    pub(crate) async fn result(mut self) -> Result<T, Rejection> {
        let result = (&mut self.receiver).await.map_err(|_| rejection::shutting_down())?;
        let result = result.unwrap_or_else(|panic| resume_unwind(panic));
        result.map_err(|status| self.node.rejection(status))
    }
}

impl<T> Drop for PendingQuery<'_, T> {
    fn drop(&mut self) {
        self.node.fsm.waiters.remove(self.id);
    }
}
