//! The parts of a runtime that outlive its groups: ports, request handlers and rebalancing.

use std::future::ready;
use std::sync::Arc;
use std::time::Duration;

use futures_util::stream::{FuturesUnordered, StreamExt};
use jraft_spi::env::BoxFuture;
use jraft_spi::identity::Access;
use jraft_spi::rpc::{UserMessage, UserRequest};
use jraft_spi::{Endpoint, NodeId, ParseError, RaftError, Status};
use tokio::sync::oneshot;

use super::{Runtime, RuntimeBuilder};
use crate::node::Node;
use crate::service::error::StartError;
use crate::service::processors::FnProcessor;

/// The shortest interval between two rounds of rebalancing.
const MIN_REBALANCE_INTERVAL: Duration = Duration::from_secs(1);

impl RuntimeBuilder {
    /// Spreads leaders evenly every `interval`, so that a restarted process regains its share.
    /// Default: off. The minimum is 1 s; 30 s is a good value.
    ///
    /// The runtime transfers only its own leaderships, so enable this in every process. It balances
    /// the groups that have the same voters against each other, and respects election priorities.
    /// A process receives no leadership while it is unhealthy in one of these groups. If few groups
    /// have the same voters, use
    /// [`rebalance_everywhere`](crate::admin::CliService::rebalance_everywhere).
    pub fn rebalance_interval(mut self, interval: Duration) -> Self {
        self.rebalance_interval = Some(interval.max(MIN_REBALANCE_INTERVAL));
        self
    }
}

impl Runtime {
    /// Opens a port that stays open until [`shutdown`](Self::shutdown), even without groups.
    ///
    /// Without this call, a port opens with its first group and closes with its last. The port
    /// serves the handlers of [`on_request`](Self::on_request), the admin requests, and the groups
    /// of this runtime that have this address. If `address` is a wildcard such as `0.0.0.0:8081`,
    /// it serves all groups with that port number. Calling this again has no effect.
    ///
    /// # Errors
    /// Returns [`StartError::Parse`] if `address` is invalid, and [`StartError::Listen`] if it
    /// cannot be bound, or would be [open to anyone](RuntimeBuilder::insecure).
    ///
    /// # Cancel safety
    /// If the future is dropped, the port may still open.
    ///
    /// # Examples
    /// ```no_run
    /// # async fn example() -> Result<(), jraft_core::StartError> {
    /// let runtime = jraft_core::Runtime::builder().secret("jraft.secret").build()?;
    /// runtime.listen("0.0.0.0:8081").await?;
    /// # Ok(())
    /// # }
    /// ```
    pub async fn listen<E>(&self, address: E) -> Result<(), StartError>
    where
        E: TryInto<Endpoint>,
        E::Error: Into<ParseError>,
    {
        let endpoint = address.try_into().map_err(Into::into)?.validate_port()?;
        let stopped_error = |_| std::io::Error::other("the event loop has stopped");
        self.spawn_listen(endpoint).await.map_err(stopped_error)?
    }

    #[inline(never)]
    fn spawn_listen(&self, endpoint: Endpoint) -> oneshot::Receiver<Result<(), StartError>> {
        let factory = self.inner.net.factory(&self.env());
        let (sender, receiver) = oneshot::channel();
        let runtime = self.clone();
        // Bind on the event loop: a socket belongs to the executor that opens it.
        self.env().spawn_on_loop("listen", async move {
            let result = runtime.inner.listeners.keep_open(&*factory, &endpoint).await;
            // The caller may not be waiting.
            drop(sender.send(result));
        });
        receiver
    }

    /// Declares the addresses that identify the machines of a sharded cluster, and which of them is
    /// this process. A connection to one of them is closed if it reaches another machine.
    #[cfg(feature = "bolt")]
    pub(crate) fn set_machine_names(
        &self,
        own: Option<&Endpoint>,
        all: std::collections::BTreeSet<Endpoint>,
    ) {
        let names = &self.inner.net.member_names;
        if let Some(own) = own {
            names.add_local(own);
        }
        names.set_remote(all);
    }

    /// Registers an async handler for the application request `name` on all ports of this runtime.
    ///
    /// Unlike a handler of [`RaftGroupService::on_request`](crate::RaftGroupService::on_request),
    /// it belongs to no group, and stays until [`shutdown`](Self::shutdown). Use it to create and
    /// destroy groups, or to route requests to them. `access` declares who may send the request
    /// when TLS is on. The future that `handler` returns is polled on an event loop and must not
    /// block. A request may have up to 1 MiB.
    ///
    /// # Errors
    /// Returns [`StartError::Duplicate`] if the runtime or one of its groups already handles
    /// `name`.
    ///
    /// # Examples
    /// ```
    /// use jraft_core::rpc::{Access, UserMessage};
    ///
    /// let runtime = jraft_core::Runtime::new()?;
    /// runtime.on_request("count-groups", Access::Anyone, |runtime, _request| async move {
    ///     let count = runtime.nodes().len();
    ///     Ok(UserMessage::new("count", count.to_string()))
    /// })?;
    /// # Ok::<(), jraft_core::StartError>(())
    /// ```
    pub fn on_request<F, A>(
        &self,
        name: impl Into<String>,
        access: Access,
        handler: F,
    ) -> Result<(), StartError>
    where
        F: Fn(Self, UserRequest) -> A + Send + Sync + 'static,
        A: Future<Output = Result<UserMessage, Status>> + Send + 'static,
    {
        // The runtime owns the processor, so a strong reference would keep it alive forever.
        let inner = Arc::downgrade(&self.inner);
        let respond = move |request: UserRequest| {
            let response = inner.upgrade().map(|inner| handler(Self { inner }, request));
            async move {
                let stopped_error = || Status::new(RaftError::ESHUTDOWN, "the runtime has stopped");
                response.ok_or_else(stopped_error)?.await
            }
        };
        let processor = FnProcessor::new(name.into(), access, self.env(), respond);
        self.inner.listeners.add_shared(Arc::new(processor))
    }

    /// Runs blocking `work` on a worker thread, with the disk that has the data directories. That
    /// is the file system, except in a simulation. The work continues if the future is dropped.
    ///
    /// # Errors
    /// Fails if `work` panics.
    #[cfg(feature = "wal")]
    pub(crate) async fn with_disk<T: Send + 'static>(
        &self,
        work: impl FnOnce(&dyn crate::storage::Disk) -> T + Send + 'static,
    ) -> Result<T, crate::storage::StorageError> {
        let disk = self.disk();
        crate::service::engine::run_blocking(&self.env(), "file", move || Ok(work(&*disk))).await
    }

    #[cfg(feature = "wal")]
    pub(crate) fn disk(&self) -> Arc<dyn crate::storage::Disk> {
        Arc::clone(&self.inner.directories.disk)
    }

    /// Waits until a node of this runtime has failed, and returns its ID and its error.
    ///
    /// This is [`RaftGroupService::stopped`](crate::RaftGroupService::stopped) for all groups,
    /// including those that start later. Nodes that shut down are ignored. A failed node is
    /// returned again until it is shut down. This method is cancel safe.
    ///
    /// ```no_run
    /// # async fn example(runtime: jraft_core::Runtime) -> Result<(), jraft_core::Status> {
    /// tokio::select! {
    ///     (node, error) = runtime.stopped() => eprintln!("{node} has failed: {error}"),
    ///     _ = tokio::signal::ctrl_c() => {}
    /// }
    /// runtime.shutdown().await
    /// # }
    /// ```
    pub async fn stopped(&self) -> (NodeId, Status) {
        self.stopped_boxed().await
    }

    #[inline(never)]
    fn stopped_boxed(&self) -> BoxFuture<'_, (NodeId, Status)> {
        Box::pin(async move {
            let mut started = self.inner.members.started.subscribe();
            loop {
                let wait =
                    async |node: Node| (node.inner().id.clone(), node.inner().stopped().await);
                let stops: FuturesUnordered<_> = self.nodes().into_iter().map(wait).collect();
                let mut failures = stops.filter(|(_, status)| ready(!status.is_ok()));
                tokio::select! {
                    biased;
                    Some(failure) = failures.next() => {
                        self.flush_logger().await;
                        return failure;
                    }
                    _ = started.changed() => {}
                }
            }
        })
    }

    /// Shuts down all groups of this runtime concurrently, then closes the ports of
    /// [`listen`](Self::listen) and removes the handlers of [`on_request`](Self::on_request).
    ///
    /// Each leader first transfers its leadership, as in
    /// [`RaftGroupService::shutdown`](crate::RaftGroupService::shutdown).
    ///
    /// Await every start first. This call neither stops nor reports a node that has not begun to
    /// open its storage, even if its start was cancelled.
    ///
    /// # Errors
    /// Returns `ETIMEDOUT` with the nodes that may still write: those that are blocked in their
    /// state machine or storage, and those that are being opened or destroyed concurrently. Also
    /// fails with that code once an event loop has been blocked for 20 s.
    ///
    /// # Cancel safety
    /// If the future is dropped, the nodes that have begun to stop still stop. Call it again to
    /// complete the shutdown.
    pub async fn shutdown(&self) -> Result<(), Status> {
        self.unless_blocked(self.shutdown_boxed()).await?
    }

    #[inline(never)]
    fn shutdown_boxed(&self) -> BoxFuture<'_, Result<(), Status>> {
        Box::pin(async move {
            let result = self.inner.members.stop_all(&self.env()).await;
            self.inner.listeners.release_runtime().await;
            self.inner.repeats.flush();
            self.flush_logger().await;
            result
        })
    }
}
