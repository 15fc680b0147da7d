//! Owns a running node and shuts it down. Corresponds to SOFAJRaft's `RaftGroupService`.

use std::sync::Arc;

use jraft_spi::Status;
use jraft_spi::storage::StorageError;
use tokio::sync::oneshot;

use super::engine::SharedLogEngine;
use super::runtime::Runtime;
use super::runtime::listeners::ListenerRegistration;
use crate::node::Node;
use crate::sync::Mutex;

/// A running node of one Raft group.
///
/// Dropping the service shuts the node down in the background.
///
/// ```no_run
/// # use jraft_core::{App, RaftGroupService};
/// # async fn example(counter: impl App<Cmd = i64, Out = i64>) -> Result<(), Box<dyn std::error::Error>> {
/// let members = "10.0.0.1:8081,10.0.0.2:8081,10.0.0.3:8081";
/// let builder = RaftGroupService::builder("counter", "10.0.0.1:8081").initial_conf(members);
/// let service = builder.data_dir("data").start_app(counter).await?;
/// println!("{}", service.handle().propose(5).await?);
/// service.shutdown().await;
/// # Ok(())
/// # }
/// ```
#[must_use = "dropping the service stops the node"]
pub struct RaftGroupService<H = Node> {
    handle: H,
    member: StopOnDrop,
}

/// Stops the member on drop.
struct StopOnDrop(Arc<Member>);

/// A node and the resources to release when it stops.
pub(super) struct Member {
    pub(super) node: Node,
    pub(super) runtime: Runtime,
    /// The workers that write and read the log. This reference keeps them running until the node
    /// has stopped.
    pub(super) engine: Mutex<Option<SharedLogEngine>>,
    pub(super) listener: Mutex<Option<ListenerRegistration>>,
    /// Whether the resources have been released. The lock is held throughout the release, so
    /// concurrent callers wait until it is complete. Later callers must not repeat the release,
    /// because they could unregister another node that has since started with the same ID.
    pub(super) released: tokio::sync::Mutex<bool>,
}

impl<H> RaftGroupService<H> {
    /// Replaces the handle.
    pub(crate) fn map<J>(self, convert: impl FnOnce(H) -> J) -> RaftGroupService<J> {
        RaftGroupService { handle: convert(self.handle), member: self.member }
    }

    /// Returns the handle for proposing and reading: a [`Node`] after `start`, an `AppHandle` after
    /// `start_app`, and a `RawHandle` after `start_forwarding`.
    pub const fn handle(&self) -> &H {
        &self.handle
    }

    /// Returns the node.
    pub fn node(&self) -> &Node {
        &self.member.0.node
    }

    /// Registers a request processor on the node's listener. Does nothing if the node has stopped.
    #[cfg(feature = "app")]
    pub(crate) fn add_processor(
        &self,
        processor: Arc<dyn jraft_spi::rpc::UserProcessor>,
    ) -> Result<(), super::error::StartError> {
        self.member.0.listener.lock().as_mut().map_or(Ok(()), |listener| listener.add(processor))
    }

    /// Returns the number of fsyncs in this node's data directory since it was opened, for all of
    /// its groups.
    pub fn fsyncs(&self) -> u64 {
        self.member.0.node.fsyncs()
    }

    /// Shuts the node down gracefully.
    ///
    /// Transfers leadership, rejects new tasks, completes pending ones, then fsyncs, closes and
    /// unlocks the storage. Call it on a termination signal: with the transfer, the clients of
    /// other members do not have to wait for an election timeout.
    ///
    /// # Cancel safety
    /// If the future is dropped, the shutdown continues in the background.
    pub async fn shutdown(self) {
        self.member.0.stop().await;
    }

    /// Shuts the node down, and permanently deletes its log, Raft metadata and snapshots. Other
    /// groups in the data directory keep running. For a group that is not running, use
    /// [`Runtime::destroy_stored_group`].
    ///
    /// This affects only the local member. If the group is to continue, remove the member from its
    /// configuration first. A member that is started again after `destroy` is treated like one with
    /// an empty data directory: it has a new incarnation, and does not count toward the quorum
    /// until a leader has restored and readmitted it.
    ///
    /// After a crash during this call, the group is either intact or completely removed.
    /// [`Runtime::stored_groups`] shows which. With a custom log engine or snapshot storage, the
    /// caller must delete the snapshots before it starts the group again.
    ///
    /// # Errors
    /// The node is shut down in any case.
    /// - [`StorageError::Other`] if [`Runtime::shutdown`] has already stopped the service, if the
    ///   metadata is not stored in the log, or if the log engine cannot remove groups. Nothing is
    ///   deleted.
    /// - [`StorageError::Io`] or [`StorageError::Full`] if the removal cannot be persisted, or the
    ///   snapshots cannot be deleted.
    ///
    /// # Cancel safety
    /// If the future is dropped after its first poll, the removal continues in the background.
    pub async fn destroy(self) -> Result<(), StorageError> {
        let (sender, receiver) = oneshot::channel();
        let member = Arc::clone(&self.member.0);
        // This clone keeps the log open after the node has released it.
        let engine = member.engine.lock().clone();
        let task = async move { drop(sender.send(member.destroy(engine).await)) };
        self.node().inner().env.spawn_on_loop("destroy", task);
        let stopped_error = |_| Err(StorageError::Other("the event loop has stopped".into()));
        receiver.await.unwrap_or_else(stopped_error)
    }

    /// Waits until the node stops. Returns an OK status after a shutdown, and otherwise the error
    /// that stopped the node.
    ///
    /// Await this alongside your server, so that the process exits when its node stops and a
    /// supervisor can restart the process. This method is cancel safe.
    ///
    /// ```no_run
    /// # async fn serve() {}
    /// # async fn example(service: jraft_core::RaftGroupService) {
    /// tokio::select! {
    ///     status = service.stopped() => eprintln!("the node stopped: {status}"),
    ///     _ = tokio::signal::ctrl_c() => service.shutdown().await,
    ///     () = serve() => {}
    /// }
    /// # }
    /// ```
    pub async fn stopped(&self) -> Status {
        let reason = self.member.0.node.inner().stopped().await;
        self.member.0.runtime.flush_logger().await;
        reason
    }
}

impl RaftGroupService {
    pub(super) fn new(member: Arc<Member>) -> Self {
        Self { handle: member.node.clone(), member: StopOnDrop(member) }
    }
}

impl Drop for StopOnDrop {
    fn drop(&mut self) {
        self.0.spawn_stop();
    }
}

impl<H> std::fmt::Debug for RaftGroupService<H> {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "RaftGroupService({:?})", self.node())
    }
}

impl Member {
    /// Stops the node in a task on the event loop, so that cancelling the caller cannot leave the
    /// node half stopped. The receiver resolves when the node has stopped.
    pub(super) fn spawn_stop(self: &Arc<Self>) -> oneshot::Receiver<()> {
        let (sender, receiver) = oneshot::channel();
        let member = Arc::clone(self);
        let env = self.node.inner().env.clone();
        env.spawn_on_loop("stop", async move {
            member.release().await;
            // The caller may not be waiting.
            let _ = sender.send(());
        });
        receiver
    }

    /// Registers the member to be stopped by [`Runtime::shutdown`].
    pub(super) fn register_for_runtime_shutdown(self: &Arc<Self>) {
        let member = Arc::clone(self);
        let stop = Arc::new(move || member.spawn_stop());
        self.runtime.inner().members.add(self.node.group(), Arc::as_ptr(self).addr(), stop);
    }

    pub(super) async fn stop(self: &Arc<Self>) {
        // An error means that the event loop, and therefore the node, has already stopped.
        drop(self.spawn_stop().await);
    }

    /// Releases the log engine, and waits for it to close if this was its last user.
    pub(super) async fn release_engine(&self) {
        let engine = self.engine.lock().take();
        if let Some(engine) = engine {
            self.node
                .inner()
                .await_shutdown_step(/* component */ "the disk", engine.release())
                .await;
        }
    }

    async fn destroy(&self, engine: Option<SharedLogEngine>) -> Result<(), StorageError> {
        self.release().await;
        let (node, group) = (self.node.inner(), self.node.group());
        let error = |reason| StorageError::Other(format!("cannot destroy group {group}: {reason}"));
        let engine = engine.ok_or_else(|| error("its runtime has been shut down"))?;
        // Separate metadata would outlive the log. It can hold the incarnation, with which a new
        // node would appear to have the entries that were deleted.
        let result = match node.storage.is_meta_in_log {
            true => engine.remove(group.clone(), &node.env).await,
            false => Err(error("its metadata is not stored in the log")),
        };
        node.await_shutdown_step(/* component */ "the disk", engine.release()).await;
        result
    }

    async fn release(&self) {
        let mut released = self.released.lock().await;
        if std::mem::replace(&mut *released, true) {
            return;
        }
        let inner = self.runtime.inner();
        // Transfer leadership before unregistering the node, which must still receive requests
        // during the transfer.
        self.node.inner().prepare_shutdown().await;
        inner.manager.remove(&self.node);
        self.node.inner().shutdown().await;
        let listener = self.listener.lock().take();
        if let Some(listener) = listener {
            inner.listeners.release(listener).await;
        }
        self.release_engine().await;
        inner.members.remove(self.node.group(), std::ptr::from_ref(self).addr());
        self.runtime.flush_logger().await;
    }
}
