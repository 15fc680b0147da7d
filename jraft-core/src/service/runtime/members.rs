//! The members of a runtime. A member is a node with its storage and listener.
//!
//! A member holds a [`Claim`] on its node ID from before it opens anything until its workers have
//! stopped and its storage is closed. Two instances of a node therefore never overlap. The
//! simulator checks this as the invariant `single_writer`.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::join_all;
use jraft_spi::env::{BoxFuture, Env};
use jraft_spi::{NodeId, RaftError, Status};
use tokio::sync::{Semaphore, watch};

use crate::service::error::StartError;
use crate::sync::Mutex;

/// How long to wait for the claim of a member that is starting or stopping.
const RELEASE_TIMEOUT: Duration = Duration::from_secs(10);

/// Stops a member, and waits for that with the timeout of a shutdown.
type StopMember = Arc<dyn Fn() -> BoxFuture<'static, Result<(), Status>> + Send + Sync>;

#[derive(Default)]
pub(in crate::service) struct Members {
    entries: Mutex<BTreeMap<NodeId, Entry>>,
    /// Signals that a member has started.
    pub(super) started: watch::Sender<()>,
}

struct Entry {
    phase: Phase,
    /// Has no permits, and is closed when the claim is released. A `watch` channel would wake its
    /// waiters in a random order.
    claimed: Arc<Semaphore>,
}

enum Phase {
    Starting,
    Running(StopMember),
    /// The member has started, and has been asked to stop.
    Stopping(StopMember),
}

impl Entry {
    const fn is_running(&self) -> bool {
        matches!(self.phase, Phase::Running(_))
    }

    /// Returns the function that stops the member, once it has started.
    fn stop_function(&self) -> Option<StopMember> {
        match &self.phase {
            Phase::Starting => None,
            Phase::Running(stop) | Phase::Stopping(stop) => Some(Arc::clone(stop)),
        }
    }
}

/// The exclusive right to run a node in a runtime. Released on drop.
pub(in crate::service) struct Claim {
    members: Arc<Members>,
    id: NodeId,
}

impl Members {
    /// Claims `id`. Waits for an earlier instance that is starting or stopping.
    pub(in crate::service) async fn claim(
        self: &Arc<Self>,
        id: &NodeId,
        env: &Env,
    ) -> Result<Claim, StartError> {
        if self.entries.lock().get(id).is_some_and(Entry::is_running) {
            return Err(StartError::Duplicate(format!("the node {id}")));
        }
        self.wait_for_release(id, env).await;
        let mut entries = self.entries.lock();
        if entries.contains_key(id) {
            return Err(StartError::NotStopped(id.clone()));
        }
        let entry = Entry { phase: Phase::Starting, claimed: Arc::new(Semaphore::new(0)) };
        entries.insert(id.clone(), entry);
        Ok(Claim { members: Arc::clone(self), id: id.clone() })
    }

    /// Waits until the current claim on `id` is released, or for [`RELEASE_TIMEOUT`].
    async fn wait_for_release(&self, id: &NodeId, env: &Env) {
        let claimed = self.entries.lock().get(id).map(|entry| Arc::clone(&entry.claimed));
        let Some(claimed) = claimed else { return };
        env.timeout(RELEASE_TIMEOUT, claimed.acquire()).await;
    }

    /// Stops all groups concurrently. Members of the same group stop one after another, so that a
    /// leader does not transfer its leadership to a member that is stopping too.
    pub(super) async fn stop_all(&self, env: &Env) -> Result<(), Status> {
        let ids: Vec<NodeId> = self.entries.lock().keys().cloned().collect();
        let groups = ids.chunk_by(|id, next| id.group == next.group);
        let stops: Vec<_> = groups.map(|ids| self.stop_group(ids, env)).collect();
        let errors = join_all(stops).await.concat();
        if errors.is_empty() {
            Ok(())
        } else {
            Err(Status::new(RaftError::ETIMEDOUT, errors.join("; ")))
        }
    }

    /// Returns a message for each member that has not stopped.
    async fn stop_group(&self, ids: &[NodeId], env: &Env) -> Vec<String> {
        let mut errors = Vec::new();
        for id in ids {
            let stop = self.entries.lock().get(id).and_then(Entry::stop_function);
            if let Some(stop) = stop
                && let Err(error) = stop().await
            {
                errors.push(error.message().to_owned());
                continue;
            }
            self.wait_for_release(id, env).await;
            if self.entries.lock().contains_key(id) {
                errors.push(format!(
                    "{id} has not stopped, because it is being started or destroyed"
                ));
            }
        }
        errors
    }
}

impl Claim {
    /// Records that the member has started, and that `stop` stops it.
    pub(in crate::service) fn set_running(&self, stop: StopMember) {
        if let Some(entry) = self.members.entries.lock().get_mut(&self.id) {
            entry.phase = Phase::Running(stop);
        }
        self.members.started.send_replace(());
    }

    pub(in crate::service) fn set_stopping(&self) {
        if let Some(entry) = self.members.entries.lock().get_mut(&self.id)
            && let Some(stop) = entry.stop_function()
        {
            entry.phase = Phase::Stopping(stop);
        }
    }
}

impl Drop for Claim {
    fn drop(&mut self) {
        let entry = self.members.entries.lock().remove(&self.id);
        if let Some(entry) = entry {
            entry.claimed.close();
        }
    }
}
