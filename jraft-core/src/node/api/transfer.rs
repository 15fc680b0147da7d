//! Who leads, and handing that over, as callers see it.

use std::time::Duration;

use jraft_spi::{Cause, PeerId, RaftError, Status};
use tokio::sync::oneshot;

use super::admin_error::AdminError;
use crate::closure::Rejection;
use crate::node::node_impl::NodeImpl;
use crate::node_status::{NodeStatus, Role};
use crate::raft::state::event::Event;

/// For so long at most a node that shuts down tries to hand over.
const MAX_SHUTDOWN_TRANSFER_TIMEOUT: Duration = Duration::from_secs(2);

impl NodeImpl {
    /// Runs `work` on the loop as long as the caller waits for it. It needs timers, and the caller may have an executor without any.
    pub(crate) async fn wait_on_loop<T: Send + 'static>(
        &self,
        work: impl Future<Output = Result<T, Rejection>> + Send + 'static,
    ) -> Result<T, Rejection> {
        let (mut sender, receiver) = oneshot::channel();
        self.env.spawn_on_loop("caller", async move {
            tokio::select! {
                biased;
                done = work => drop(sender.send(done)),
                () = sender.closed() => {}
            }
        });
        let shut_down = |_| {
            let status = Status::new(RaftError::ENODESHUTDOWN, "the node's loop has ended");
            Err(Rejection::ShuttingDown(status))
        };
        receiver.await.unwrap_or_else(shut_down)
    }

    /// See `Node::transfer_leadership`.
    pub(super) async fn transfer_leadership(
        &self,
        to: Option<PeerId>,
        timeout: Duration,
        cause: Cause,
    ) -> Result<PeerId, AdminError> {
        let target = to.clone();
        self.ask(|caller| Event::Transfer { to: target, within: timeout, cause, responder: caller })
            .await
            .map_err(AdminError::after_submit)?;
        // This node leads no longer. The successor says so when it is elected.
        let leader = self.wait_for_leader(timeout).await;
        let leader = leader.map_err(|error| AdminError::Unknown { status: error.into() })?;
        match to.filter(|to| *to != leader) {
            None => Ok(leader),
            Some(to) => {
                let text = format!("{leader} leads now, not {to}");
                Err(AdminError::OtherLeader {
                    leader,
                    status: Status::new(RaftError::ECANCELED, text),
                })
            }
        }
    }

    /// See `Node::wait_for_leader`.
    pub(super) async fn wait_for_leader(&self, timeout: Duration) -> Result<PeerId, Rejection> {
        let mut watch = self.watch_leader();
        let found = watch.until(|status| match status.role {
            Role::Transferring | Role::Uninitialized => false,
            role => status.leader.is_some() || !role.is_active() || was_removed(status).is_some(),
        });
        tokio::select! {
            biased;
            status = found => {
                if let Some(reason) = was_removed(&status) {
                    return Err(reason);
                }
                status.leader.filter(|_| status.role.is_active()).ok_or_else(|| {
                    let text = format!("{} is {}", status.id, status.role);
                    Rejection::ShuttingDown(Status::new(RaftError::ENODESHUTDOWN, text))
                })
            }
            () = self.env.sleep(timeout) => {
                let mut text = format!("no leader within {} ms", timeout.as_millis());
                if let Some(reason) = self.view.status().no_leader {
                    text += &format!(": {}", reason.message());
                }
                Err(Rejection::Timeout(Status::new(RaftError::ETIMEDOUT, text)))
            }
        }
    }

    /// What a graceful shutdown does first, while this node still takes part: the last snapshot, if an option asks for it, and
    /// leadership. Until the successor leads, this node votes, and tells others where to go. All callers wait for the same end.
    pub(crate) async fn prepare_shutdown(&self) {
        let mut is_done = self.life.handed_over.lock().await;
        if std::mem::replace(&mut *is_done, true) {
            return;
        }
        self.save_last_snapshot().await;
        let status = self.view.status();
        let has_others = status.conf.peers().len() > 1;
        let timeout = self.election_timeout().min(MAX_SHUTDOWN_TRANSFER_TIMEOUT);
        if status.role == Role::Leader
            && has_others
            && let Err(reason) = self.transfer_leadership(None, timeout, Cause::ShutDown).await
        {
            slog::info!(self.env.log, "shuts down without a successor"; "why" => %reason);
        }
    }

    fn election_timeout(&self) -> Duration {
        Duration::from_millis(self.options.election_timeout_ms)
    }
}

/// A node that was removed waits for no leader. One that was never added does: it may be added at any time.
fn was_removed(node: &NodeStatus) -> Option<Rejection> {
    Rejection::not_member(node).filter(|_| !node.conf.is_empty())
}
