//! A member that runs until its process is asked to exit.

use std::convert::Infallible;
use std::fmt;
use std::ops::Deref;
use std::pin::pin;
use std::time::Duration;

use jraft_spi::env::BoxFuture;
use jraft_spi::{RaftError, Status};
use tokio::sync::watch;

use crate::rpc::AppListener;
use crate::status::StatusPort;
use crate::{Node, RaftGroupService, Runtime, StartError};

/// How long a shutdown waits for the requests that the application's server has in flight.
const SERVER_SHUTDOWN_TIME: Duration = Duration::from_secs(2);

/// A running member, started by [`MemberArgs`](super::MemberArgs). It dereferences to its
/// [`RaftGroupService`], which has the [handle](RaftGroupService::handle).
///
/// Signals no longer end the process by themselves, so call [`run`](Self::run) or
/// [`run_with`](Self::run_with).
#[must_use = "dropping the member stops it"]
pub struct Member<H = Node> {
    service: RaftGroupService<H>,
    runtime: Runtime,
    status: Option<StatusPort>,
    signal: BoxFuture<'static, &'static str>,
    /// Dropped when the shutdown begins.
    running: watch::Sender<()>,
}

impl<H> Member<H> {
    pub(super) fn new(
        service: RaftGroupService<H>,
        runtime: Runtime,
        status: Option<StatusPort>,
        signal: BoxFuture<'static, &'static str>,
    ) -> Self {
        Self { service, runtime, status, signal, running: watch::Sender::default() }
    }

    /// Returns the runtime of this member, for example to add metrics.
    pub const fn runtime(&self) -> &Runtime {
        &self.runtime
    }

    /// Opens a port for the application's own server, with the TLS identity of this member.
    ///
    /// # Errors
    /// Fails like [`Runtime::bind`].
    pub fn bind(&self, address: &str) -> impl Future<Output = Result<AppListener, StartError>> {
        self.runtime.bind(address)
    }

    /// Returns a future that resolves when the shutdown begins. A server should then stop accepting
    /// connections, and return once it has completed its requests.
    pub fn stopping(&self) -> impl Future<Output = ()> + Send + use<H> {
        let mut running = self.running.subscribe();
        async move { drop(running.changed().await) }
    }

    /// Runs until SIGTERM or Ctrl-C, and then [shuts down](RaftGroupService::shutdown).
    ///
    /// # Errors
    /// Fails if the node stops by itself, as after a disk failure, or does not shut down in time.
    /// The process should then exit, so that its supervisor restarts it.
    pub async fn run(self) -> Result<(), Status> {
        let stopping = self.stopping();
        let no_server = async {
            stopping.await;
            Ok::<(), Infallible>(())
        };
        self.run_with(no_server).await
    }

    /// Like [`run`](Self::run), beside the application's `server`. The member also shuts down if
    /// that returns.
    ///
    /// Once [`stopping`](Self::stopping) has resolved, the server has 2 s to complete its requests
    /// while the member still serves.
    ///
    /// # Errors
    /// Fails like [`run`](Self::run), or with `EIO` and the error of `server`.
    pub async fn run_with<E: fmt::Display>(
        self,
        server: impl IntoFuture<Output = Result<(), E>>,
    ) -> Result<(), Status> {
        let Self { service, runtime, status, signal, running } = self;
        let server_error =
            |error| Status::new(RaftError::EIO, format!("the server failed: {error}"));
        let mut server = pin!(async { server.await.map_err(server_error) });
        let outcome = tokio::select! {
            biased;
            reason = service.stopped() => if reason.is_ok() { Ok(()) } else { Err(reason) },
            result = &mut server => result,
            name = signal => {
                let env = runtime.env();
                slog::info!(env.log, "shutting down after {name}");
                drop(running);
                let drained = runtime.unless_blocked(env.timeout(SERVER_SHUTDOWN_TIME, server));
                drained.await?.unwrap_or(Ok(()))
            }
        };
        let shutdown = service.shutdown().await;
        drop(status);
        outcome.and(shutdown)
    }
}

impl<H> Deref for Member<H> {
    type Target = RaftGroupService<H>;

    fn deref(&self) -> &RaftGroupService<H> {
        &self.service
    }
}

impl<H> fmt::Debug for Member<H> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Member({:?})", self.service.node())
    }
}
