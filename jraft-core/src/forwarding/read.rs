//! The read barrier of a forwarding group: a ReadIndex request that is retried across elections.

use std::ops::ControlFlow;
use std::time::Duration;

use crate::node_status::NodeStatus;
use jraft_spi::LogIndex;

use super::forward::{INITIAL_BACKOFF, MAX_BACKOFF};
use super::handle::RawHandle;
use crate::closure::Rejection;
use crate::node::Node;

impl RawHandle {
    /// Waits until this member has applied everything that was committed before the call.
    ///
    /// A read of the state machine that starts afterwards is linearizable, on any member. Returns
    /// the index that had to be applied; the state may be newer. Nothing is written to the log.
    /// Unlike [`Node::read_index`], this retries for up to `rpc_default_timeout`, so it outlasts an
    /// election.
    ///
    /// # Examples
    /// ```
    /// # use std::sync::Mutex;
    /// # use jraft_core::{Rejection, task::RawHandle};
    /// // `total` is shared with the state machine.
    /// async fn read(handle: &RawHandle, total: &Mutex<i64>) -> Result<i64, Rejection> {
    ///     handle.read_barrier().await?;
    ///     Ok(*total.lock().unwrap())
    /// }
    /// ```
    ///
    /// # Errors
    /// Fails without retrying with [`Rejection::ShuttingDown`], [`Rejection::NotMember`], or
    /// [`Rejection::Failed`] if this node has failed or its state machine has halted. After the
    /// timeout, returns the error of the last attempt, usually [`Rejection::NotLeader`].
    ///
    /// # Cancel safety
    /// Cancel safe: a read has no side effects.
    pub async fn read_barrier(&self) -> Result<LogIndex, Rejection> {
        match try_read_index(self.node()).await {
            ControlFlow::Break(result) => result,
            ControlFlow::Continue(_) => {
                let node = self.node().clone();
                self.node().inner().wait_on_loop(async move { retry_read_index(&node).await }).await
            }
        }
    }
}

/// Retries with exponential backoff until `rpc_default_timeout` has passed.
async fn retry_read_index(node: &Node) -> Result<LogIndex, Rejection> {
    let shared = node.inner();
    let timeout = Duration::from_millis(shared.options.rpc.rpc_default_timeout);
    let deadline = shared.env.clock.now() + timeout;
    let mut backoff = INITIAL_BACKOFF;
    loop {
        shared.env.sleep(backoff).await;
        backoff = (backoff * 2).min(MAX_BACKOFF);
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
        Err(error @ (Rejection::ShuttingDown(_) | Rejection::NotMember { .. })) => {
            ControlFlow::Break(Err(error))
        }
        Err(rejection) => {
            let NodeStatus { error, halted, .. } = node.status();
            match error.or_else(|| halted.map(|halted| halted.reason)) {
                Some(error) => ControlFlow::Break(Err(Rejection::Failed(error))),
                None => ControlFlow::Continue(rejection),
            }
        }
        result => ControlFlow::Break(result),
    }
}
