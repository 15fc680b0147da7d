//! Implements the `Node` methods that transfer leadership and wait for a leader.
//!
//! The transfer protocol itself is in `jraft_consensus::election::transfer`.

use std::time::Duration;

use jraft_consensus::event::Event;
use jraft_consensus::{NodeStatus, Rejection, Role};
use jraft_spi::{Cause, PeerId, RaftError, Status};
use tokio::sync::oneshot;

use crate::error::Error;
use crate::node::node_impl::NodeImpl;
use crate::rejection;

impl NodeImpl {
    /// Runs `work` on the event loop, because `work` needs timers that the caller's executor may
    /// lack. Dropping the returned future cancels `work`.
    pub(crate) async fn run_on_event_loop<T: Send + 'static>(
        &self,
        work: impl Future<Output = Result<T, Rejection>> + Send + 'static,
    ) -> Result<T, Rejection> {
        let (mut sender, receiver) = oneshot::channel();
        self.env.spawn_on_loop(/* name */ "caller", async move {
            tokio::select! {
                biased;
                result = work => drop(sender.send(result)),
                () = sender.closed() => {}
            }
        });
        let shutdown_error = |_| {
            let status = Status::new(RaftError::ENODESHUTDOWN, "the event loop has stopped");
            Err(Rejection::ShuttingDown(status))
        };
        receiver.await.unwrap_or_else(shutdown_error)
    }

    /// Implements `Node::transfer_leadership`.
    pub(in crate::node) async fn transfer_leadership(
        &self,
        target: Option<PeerId>,
        timeout: Duration,
        cause: Cause,
    ) -> Result<PeerId, Error> {
        self.request_from_driver(|responder| Event::Transfer { target, timeout, cause, responder })
            .await
            .map_err(Error::from_submitted_request)?;
        // This node has now stepped down, unless it is the target itself. `Error::Rejected`
        // would imply that nothing changed, so an error from here on is reported as an unknown
        // outcome.
        self.wait_for_leader(timeout).await.map_err(|error| Error::Unknown(error.into()))
    }

    /// Implements `Node::wait_for_leader`.
    pub(super) async fn wait_for_leader(&self, timeout: Duration) -> Result<PeerId, Rejection> {
        let mut watch = self.watch_leader();
        let wait = watch.until_or_shutdown(ends_wait_for_leader);
        let Some(status) = self.env.timeout(timeout, wait).await else {
            let mut text = format!("no leader within {} ms", timeout.as_millis());
            if let Some(reason) = self.view.status().no_leader {
                text += &format!(": {}", reason.message());
            }
            return Err(Rejection::Timeout(Status::new(RaftError::ETIMEDOUT, text)));
        };
        if let Some(reason) = removal_rejection(&status) {
            return Err(reason);
        }
        if status.role.is_active()
            && let Some(leader) = status.leader
        {
            return Ok(leader);
        }
        let text = format!("{} is {}", status.id, status.role);
        Err(Rejection::ShuttingDown(Status::new(RaftError::ENODESHUTDOWN, text)))
    }
}

/// Returns whether the node knows a leader that accepts proposals, or cannot expect to learn one.
fn ends_wait_for_leader(status: &NodeStatus) -> bool {
    match status.role {
        Role::Transferring | Role::Uninitialized => false,
        role => status.leader.is_some() || !role.is_active() || removal_rejection(status).is_some(),
    }
}

/// Returns `NotMember` if the node was removed from the group. Returns `None` for a node that was
/// never added, whose configuration is empty. Such a node may be added at any time, so the caller
/// should keep waiting for a leader.
fn removal_rejection(node: &NodeStatus) -> Option<Rejection> {
    if node.conf.is_empty() { None } else { rejection::if_not_member(node) }
}
