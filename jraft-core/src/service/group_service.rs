//! Owns a running node and shuts it down. Corresponds to SOFAJRaft's `RaftGroupService`.

use std::sync::Arc;

use jraft_spi::env::BoxFuture;
use jraft_spi::identity::Access;
use jraft_spi::rpc::{UserMessage, UserProcessor, UserRequest};
use jraft_spi::storage::StorageError;
use jraft_spi::{Configuration, Status};
use tokio::sync::oneshot;

use super::engine::{SharedLogEngine, run_blocking};
use super::error::StartError;
use super::processors::FnProcessor;
use super::runtime::Runtime;
use super::runtime::listeners::ListenerRegistration;
use super::runtime::members::Claim;
use super::seeds::init::init;
use crate::error::Error;
use crate::node::Node;
use crate::sync::Mutex;

/// A running node of one Raft group.
///
/// Dropping the service shuts the node down in the background.
///
/// ```no_run
/// # use jraft_core::{App, RaftGroupService};
/// # async fn example(counter: impl App<Command = i64, Reply = i64>)
/// # -> Result<(), Box<dyn std::error::Error>> {
/// let members = "10.0.0.1:8081,10.0.0.2:8081,10.0.0.3:8081";
/// let builder = RaftGroupService::builder("counter", "10.0.0.1:8081").initial_conf(members);
/// let service = builder.secret("jraft.secret").data_dir("data").start_app(counter).await?;
/// println!("{}", service.handle().propose(5).await?);
/// service.shutdown().await?;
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

/// Deletes the database of a node that has stopped. It blocks.
pub(super) type OnDestroy = Arc<dyn Fn() -> std::io::Result<()> + Send + Sync>;

/// A node and the resources to release when it stops.
pub(super) struct Member {
    pub(super) node: Node,
    pub(super) runtime: Runtime,
    /// The workers that write and read the log. This reference keeps them running until the node
    /// has stopped.
    pub(super) engine: Mutex<Option<SharedLogEngine>>,
    pub(super) on_destroy: Option<OnDestroy>,
    pub(super) listener: Mutex<Option<ListenerRegistration>>,
    /// Released last, so that the node cannot be started again while it holds anything else.
    pub(super) claim: Mutex<Option<Arc<Claim>>>,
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
    /// `start_app`, and a `StoredHandle` after `start_stored`.
    pub const fn handle(&self) -> &H {
        &self.handle
    }

    /// Returns the node.
    pub fn node(&self) -> &Node {
        &self.member.0.node
    }

    /// Creates the group of this member and its [seeds](crate::RaftGroupBuilder::seeds), as
    /// `jraft-admin init` does. Returns the members once the group has a leader.
    ///
    /// Call this once in the life of a group, and not at every start: after the loss of all seeds'
    /// disks, it would create an empty group. With TLS, this process needs an admin certificate.
    ///
    /// ```
    /// # use jraft_core::{Runtime, RaftGroupService, memory::Network};
    /// # struct Machine;
    /// # impl jraft_core::StateMachine for Machine {
    /// #     fn on_apply(&mut self, entries: &mut jraft_core::Entries<'_>)
    /// #     -> Result<(), jraft_core::ApplyError> { Ok(entries.for_each(drop)) }
    /// # }
    /// # jraft_core::block_on(async {
    /// let runtime = Runtime::builder().in_memory(&Network::new()).build()?;
    /// let start = |address| {
    ///     let builder = RaftGroupService::builder("demo", address).seeds("a:1,b:1");
    ///     builder.runtime(&runtime).in_memory().start(Machine)
    /// };
    /// let first = start("a:1").await?;
    /// let second = start("b:1").await?;
    /// assert_eq!(first.init().await?.to_string(), "a:1,b:1");
    /// assert!(second.init().await.is_err());
    /// # Ok::<(), Box<dyn std::error::Error>>(())
    /// # }).unwrap();
    /// ```
    ///
    /// # Errors
    /// Fails as [`CliService::init`](crate::admin::CliService::init) does: if a seed has the group,
    /// or does not respond within 20 s.
    ///
    /// # Cancel safety
    /// If the future is dropped, the group may still be created.
    pub async fn init(&self) -> Result<Configuration, Error> {
        self.init_with(/* count */ None).await
    }

    /// Like [`init`](Self::init), for exactly `count` members. Use it if a seed is a DNS name of
    /// several members.
    ///
    /// # Errors
    /// Fails as [`CliService::init_members`](crate::admin::CliService::init_members) does.
    ///
    /// # Cancel safety
    /// If the future is dropped, the group may still be created.
    pub async fn init_members(&self, count: usize) -> Result<Configuration, Error> {
        self.init_with(Some(count)).await
    }

    async fn init_with(&self, count: Option<usize>) -> Result<Configuration, Error> {
        let Member { node, runtime, .. } = &*self.member.0;
        let address = node.id().endpoint().clone();
        init(&runtime.user_client(), &runtime.env(), node.group(), vec![address], count).await
    }

    /// Registers a request processor on the node's listener. Does nothing if the node has stopped.
    pub(crate) fn add_processor(
        &self,
        processor: Arc<dyn UserProcessor>,
    ) -> Result<(), StartError> {
        match self.member.0.listener.lock().as_mut() {
            Some(listener) => listener.add(processor),
            None => Ok(()),
        }
    }

    /// Registers an async handler for the application request `name` on the node's port. It
    /// receives the group's [handle](Self::handle), and is removed when the node stops.
    ///
    /// `access` declares who may send the request when TLS is on; other senders get `EACCES`. For
    /// finer rules, check [`UserRequest::identity`] in the handler. The future that `handler`
    /// returns runs on the event loop and must not block.
    ///
    /// A request may have up to 1 MiB, and fails with `ENOENT` if it arrives before this call. To
    /// avoid either, use
    /// [`RaftGroupBuilder::user_processor`](crate::RaftGroupBuilder::user_processor).
    ///
    /// # Errors
    /// Returns [`StartError::Duplicate`] if the port already has a handler for `name`.
    pub fn on_request<F, A>(
        &self,
        name: impl Into<String>,
        access: Access,
        handler: F,
    ) -> Result<(), StartError>
    where
        H: Clone + Send + Sync + 'static,
        F: Fn(H, UserRequest) -> A + Send + Sync + 'static,
        A: Future<Output = Result<UserMessage, Status>> + Send + 'static,
    {
        let handle = self.handle.clone();
        let env = self.node().inner().env.clone();
        let respond = move |request| handler(handle.clone(), request);
        self.add_processor(Arc::new(FnProcessor::new(name.into(), access, env, respond)))
    }

    /// Shuts the node down gracefully.
    ///
    /// Transfers leadership, rejects new tasks, completes pending ones, then fsyncs, closes and
    /// unlocks the storage. Call it on a termination signal: with the transfer, the clients of
    /// other members do not have to wait for an election timeout.
    ///
    /// On success, the state machine has been dropped, and none of its closures is running.
    ///
    /// # Errors
    /// Returns `ETIMEDOUT` if a call of the state machine or the storage is still running after
    /// `shutdown_timeout_ms` plus 30 s. That call may still write, so do not delete or reopen the
    /// state machine's database. The shutdown completes in the background once the call returns.
    /// Until then the data directory stays locked, and the node cannot be started or destroyed.
    /// Exiting the process is safe, and equivalent to a crash. The same error follows once the
    /// event loop has been blocked for 20 s.
    ///
    /// # Cancel safety
    /// If the future is dropped, the shutdown continues in the background.
    pub async fn shutdown(self) -> Result<(), Status> {
        self.member.0.runtime.unless_blocked(self.member.0.stop()).await?
    }

    /// Shuts the node down, and permanently deletes its log, Raft metadata and snapshots, and the
    /// database of a `StoredApp`. Other groups in the data directory keep running. For a group that
    /// is not running, use [`Runtime::destroy_stored_group`].
    ///
    /// This affects only the local member. If the group is to continue, remove the member from its
    /// configuration first. A member that is started again after `destroy` is treated like one with
    /// an empty data directory: it has a new incarnation, and does not count toward the quorum
    /// until a leader has restored and readmitted it.
    ///
    /// After a crash during this call, the group is either intact or completely removed.
    /// [`Runtime::stored_groups`] shows which. With a custom log engine or snapshot storage, the
    /// caller must delete the snapshots before it starts the group again. A `StoredApp` that is
    /// still listed may have lost its database: destroy it again.
    ///
    /// # Errors
    /// The node is shut down in any case.
    /// - [`StorageError::Other`] if the [shutdown](Self::shutdown) times out, if
    ///   [`Runtime::shutdown`] has already stopped the service, or if the log engine cannot remove
    ///   groups. Nothing is deleted.
    /// - [`StorageError::Io`] or [`StorageError::Full`] if the removal cannot be persisted, or the
    ///   snapshots cannot be deleted.
    ///
    /// # Cancel safety
    /// If the future is dropped after its first poll, the removal continues in the background.
    pub async fn destroy(self) -> Result<(), StorageError> {
        let stopped_error = |_| Err(StorageError::Other("the event loop has stopped".into()));
        self.member.0.spawn_destroy().await.unwrap_or_else(stopped_error)
    }

    /// Waits until the node stops. Returns an OK status after a shutdown, and otherwise the error
    /// that stopped the node.
    ///
    /// Await this alongside your server, so that the process exits when its node stops and a
    /// supervisor can restart the process. This method is cancel safe.
    ///
    /// ```no_run
    /// # async fn serve() {}
    /// # use jraft_core::{RaftGroupService, Status};
    /// # async fn example(service: RaftGroupService) -> Result<(), Status> {
    /// tokio::select! {
    ///     status = service.stopped() => eprintln!("the node stopped: {status}"),
    ///     _ = tokio::signal::ctrl_c() => service.shutdown().await?,
    ///     () = serve() => {}
    /// }
    /// # Ok(())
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
        drop(self.0.spawn_stop());
    }
}

impl<H> std::fmt::Debug for RaftGroupService<H> {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "RaftGroupService({:?})", self.node())
    }
}

impl Member {
    fn claim(&self) -> Option<Arc<Claim>> {
        self.claim.lock().clone()
    }

    /// Stops the node in a task on the event loop, so that cancelling the caller cannot leave the
    /// node half stopped. The returned future only waits for that task.
    pub(super) fn spawn_stop(self: &Arc<Self>) -> impl Future<Output = ()> + use<> {
        if let Some(claim) = self.claim() {
            claim.set_stopping();
        }
        let (sender, receiver) = oneshot::channel();
        let member = Arc::clone(self);
        self.node.inner().env.spawn_on_loop("stop", async move {
            member.release().await;
            // The caller may not be waiting.
            let _ = sender.send(());
        });
        // An error means that the event loop, and therefore the node, has already stopped.
        async { drop(receiver.await) }
    }

    /// Stops the node and deletes its data, in a task on the event loop.
    #[inline(never)]
    fn spawn_destroy(self: &Arc<Self>) -> oneshot::Receiver<Result<(), StorageError>> {
        let (sender, receiver) = oneshot::channel();
        let member = Arc::clone(self);
        // These clones keep the log open, and the ID claimed, after the node has released them.
        let engine = member.engine.lock().clone();
        let claim = member.claim();
        self.node.inner().env.spawn_on_loop("destroy", async move {
            let result = member.destroy(engine).await;
            drop(claim);
            drop(sender.send(result));
        });
        receiver
    }

    /// Registers the member to be stopped by [`Runtime::shutdown`].
    pub(super) fn set_running(self: &Arc<Self>) {
        let Some(claim) = self.claim() else { return };
        // The member owns the claim. A cycle would leak it if its event loop ends before it stops.
        let member = Arc::downgrade(self);
        claim.set_running(Arc::new(move || match member.upgrade() {
            Some(member) => Box::pin(async move { member.stop().await }),
            None => Box::pin(async { Ok(()) }),
        }));
    }

    #[inline(never)]
    fn stop(self: &Arc<Self>) -> BoxFuture<'_, Result<(), Status>> {
        Box::pin(async move { self.node.inner().await_shutdown(self.spawn_stop()).await })
    }

    async fn destroy(
        self: &Arc<Self>,
        engine: Option<SharedLogEngine>,
    ) -> Result<(), StorageError> {
        let node = self.node.inner();
        let group = self.node.group();
        let error =
            |reason: &str| StorageError::Other(format!("cannot destroy group {group}: {reason}"));
        node.prepare_destruction();
        self.stop().await.map_err(|status| error(status.message()))?;
        let engine = engine.ok_or_else(|| error("its runtime has been shut down"))?;
        // The log goes last, because only it lets a restarted process find the group.
        let result = match self.delete_database().await {
            Ok(()) => engine.remove(group.clone(), &node.env).await,
            error => error,
        };
        // The result does not depend on whether the engine closes in time.
        drop(node.await_shutdown(engine.release()).await);
        result
    }

    async fn delete_database(&self) -> Result<(), StorageError> {
        let Some(delete) = self.on_destroy.clone() else { return Ok(()) };
        let error = |error| StorageError::Other(format!("cannot delete the database: {error}"));
        run_blocking(&self.node.inner().env, "delete database", move || delete().map_err(error))
            .await
    }

    async fn release(&self) {
        let mut released = self.released.lock().await;
        if *released {
            return;
        }
        *released = true;

        let inner = self.runtime.inner();
        // Transfer leadership before unregistering the node, which must still receive requests
        // during the transfer.
        self.node.inner().prepare_shutdown().await;
        inner.manager.remove(&self.node);
        // After a timeout, only the listener is released, because a worker may still write.
        drop(self.node.inner().shutdown().await);
        let listener = self.listener.lock().take();
        if let Some(listener) = listener {
            inner.listeners.release(listener).await;
        }

        self.node.inner().shutdown_without_timeout().await;
        let engine = self.engine.lock().take();
        if let Some(engine) = engine {
            engine.release().await;
        }
        let claim = self.claim.lock().take();
        drop(claim);
        self.runtime.flush_logger().await;
    }
}
