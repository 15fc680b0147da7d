//! The read barrier of [`RawHandle`]: a ReadIndex request that is retried across elections.

use std::ops::ControlFlow;

use jraft_consensus::{NodeStatus, Rejection};
use jraft_spi::LogIndex;
use jraft_spi::env::MonoTime;

use super::backoff::Backoff;
use super::handle::RawHandle;
use crate::node::Node;

impl RawHandle {
    /// Waits until this member has applied everything that was committed before the call.
    ///
    /// A read of this member's state machine that starts afterwards is linearizable, even if the
    /// member is a follower. Returns the log index that the call waited for; the state machine may
    /// already have applied later entries. Nothing is written to the log. Unlike
    /// [`Node::read_index`], this method retries for up to `request_timeout_ms`, so it can succeed
    /// even if an election is in progress.
    ///
    /// # Errors
    /// These errors are returned immediately: [`Rejection::ShuttingDown`],
    /// [`Rejection::NotMember`], and [`Rejection::Failed`], which means that this node has failed
    /// or its state machine has halted. Other errors are retried. After the timeout, the error of
    /// the last attempt is returned, usually [`Rejection::NotLeader`].
    ///
    /// # Cancel safety
    /// Cancel safe: a read has no side effects.
    pub async fn read_index(&self) -> Result<LogIndex, Rejection> {
        let shared = self.node().inner();
        self.read_index_until(shared.env.clock.now() + shared.request_timeout()).await
    }

    /// Like [`read_index`](Self::read_index), but retries only until `deadline`.
    pub(crate) async fn read_index_until(&self, deadline: MonoTime) -> Result<LogIndex, Rejection> {
        match try_read_index(self.node()).await {
            ControlFlow::Break(result) => result,
            ControlFlow::Continue(_) => {
                let node = self.node().clone();
                self.node()
                    .inner()
                    .run_on_event_loop(async move { retry_read_index(&node, deadline).await })
                    .await
            }
        }
    }
}

/// Retries with exponential backoff until `deadline`.
async fn retry_read_index(node: &Node, deadline: MonoTime) -> Result<LogIndex, Rejection> {
    let shared = node.inner();
    let mut backoff = Backoff::default();
    loop {
        shared.env.sleep(backoff.next_delay()).await;
        match try_read_index(node).await {
            ControlFlow::Break(result) => return result,
            ControlFlow::Continue(error) if shared.env.clock.now() >= deadline => {
                return Err(error);
            }
            ControlFlow::Continue(_) => {}
        }
    }
}

/// Makes one attempt. Returns `Continue` if a retry may succeed.
async fn try_read_index(node: &Node) -> ControlFlow<Result<LogIndex, Rejection>, Rejection> {
    match node.read_index().await {
        Err(error) => match final_error(node, &error) {
            Some(error) => ControlFlow::Break(Err(error)),
            None => ControlFlow::Continue(error),
        },
        result => ControlFlow::Break(result),
    }
}

/// Returns the error to report for a read that failed with `error`, or `None` if a retry may
/// succeed.
pub(super) fn final_error(node: &Node, error: &Rejection) -> Option<Rejection> {
    if matches!(error, Rejection::ShuttingDown(_) | Rejection::NotMember { .. }) {
        return Some(error.clone());
    }
    let NodeStatus { error, halted, .. } = node.status();
    error.or_else(|| halted.map(|halted| halted.reason)).map(Rejection::Failed)
}
