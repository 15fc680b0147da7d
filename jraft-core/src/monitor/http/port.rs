//! The status port (the HTTP server for status and metrics): its listener, its connection limits,
//! and the task that samples the nodes' load.

use std::fmt;
use std::sync::{Arc, OnceLock, Weak};
use std::time::Duration;

use futures_util::StreamExt;
use hyper::server::conn::http1;
use hyper::service::service_fn;
use hyper_util::rt::TokioIo;
use jraft_rpc::TcpNet;
use jraft_rpc::internal::{Acceptor, Authenticated, PendingSlot};
use jraft_rpc::{Accept, Accepted, Net, Stream};
use jraft_spi::env::{BoxFuture, Env};
use jraft_spi::identity::Access;
use jraft_spi::rpc::RpcError;
use jraft_spi::{Configuration, Endpoint, GroupId};
use slog::{Logger, info};
use tokio::sync::{Notify, Semaphore, oneshot};

use super::groups::Groups;
use super::routes::{Routes, is_probe};
use crate::service::app_listener::incoming;
use crate::service::{Runtime, StartError};

/// An HTTP server that reports the status of a runtime's nodes.
///
/// Created by [`Runtime::serve_status`]. Dropping it closes the port.
#[must_use = "dropping a `StatusPort` closes the port"]
pub struct StatusPort {
    address: Endpoint,
    has_tls: bool,
    server: Arc<Server>,
    log: Logger,
}

struct Server {
    routes: Arc<Routes>,
    /// Limits concurrent requests for pages, metrics and JSON, whose responses can be large.
    report_permits: Semaphore,
    closed: Notify,
}

/// Maximum number of concurrent requests for pages, metrics and JSON. Health probes do not count.
const MAX_CONCURRENT_REPORTS: usize = 16;
/// Time limit for a connection, which serves a single request.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(8);
/// Maximum size of a request's headers. This is the smallest buffer size that hyper allows, and
/// valid requests are much smaller.
const MAX_HEADER_BYTES: usize = 8192;
/// Interval at which the nodes' load is sampled for the charts on the status page.
const SAMPLE_INTERVAL: Duration = Duration::from_secs(5);

impl Runtime {
    /// Starts a read-only HTTP server that reports the status of this runtime's nodes.
    ///
    /// | Path | Content |
    /// | - | - |
    /// | `/` | Status page for browsers |
    /// | `/metrics` | Prometheus metrics |
    /// | `/livez`, `/readyz`, `/startupz` | Kubernetes liveness, readiness and startup probes |
    /// | `/restartz` | 200 if any one process can be stopped without the loss of a quorum |
    /// | `/status.json` | The status as JSON |
    ///
    /// With several groups, the page and the JSON summarize all of them. Add `?group=NAME` to
    /// these, to `/metrics` or to `/readyz` to select one. The response is 404 if there is no such
    /// group. A process without groups is not ready, because it may still be recovering them.
    /// Neither is one whose data directory stores a group that is not running. Nodes that were
    /// removed from their groups do not count.
    ///
    /// `address` has the form `host:port`. With port 0, the operating system chooses a free port.
    /// The server does not authenticate clients, so any but a loopback address needs
    /// [`insecure`](crate::RuntimeBuilder::insecure). Start it before the groups, so that the
    /// probes respond during a long recovery.
    ///
    /// # Errors
    ///
    /// Returns a [`StartError`] if `address` is invalid, cannot be bound or would be open to
    /// anyone, or if the runtime has shut down.
    ///
    /// # Cancel safety
    ///
    /// If the future is dropped before it completes, no port stays open.
    ///
    /// # Examples
    ///
    /// ```no_run
    /// # async fn example(runtime: &jraft_core::Runtime) -> Result<(), jraft_core::StartError> {
    /// let port = runtime.serve_status("127.0.0.1:9090").await?;
    /// println!("status page: {}", port.url());
    /// # Ok(())
    /// # }
    /// ```
    pub async fn serve_status(&self, address: &str) -> Result<StatusPort, StartError> {
        let has_tls = false;
        self.serve_status_on(Arc::new(TcpNet), address, has_tls).await
    }

    /// Starts the status server over HTTPS, with this runtime's certificates.
    ///
    /// Serves the same paths as [`Self::serve_status`]. Clients, including browsers and Prometheus,
    /// must present the certificate of a monitor, a backup job, an admin or a member. Kubernetes
    /// probes cannot present one, so those three paths also answer clients without a certificate,
    /// but omit the details.
    ///
    /// # Errors
    ///
    /// Returns a [`StartError`] if the runtime has no certificates or has shut down, or if
    /// `address` is invalid or cannot be bound.
    ///
    /// # Cancel safety
    ///
    /// If the future is dropped before it completes, no port stays open.
    #[cfg(feature = "tls")]
    pub async fn serve_status_with_tls(&self, address: &str) -> Result<StatusPort, StartError> {
        let has_tls = true;
        self.serve_status_on(self.tls_net_with_optional_client_auth()?, address, has_tls).await
    }

    #[inline(never)]
    fn serve_status_on<'a>(
        &'a self,
        net: Arc<dyn Net>,
        address: &'a str,
        has_tls: bool,
    ) -> BoxFuture<'a, Result<StatusPort, StartError>> {
        Box::pin(async move {
            let endpoint: Endpoint = address.parse()?;
            let env = self.env();
            let (sender, bind_result) = oneshot::channel();
            let bind_address = endpoint.clone();
            // Bind on the event loop: a socket belongs to the executor that opens it.
            env.spawn_on_loop("status port", async move {
                drop(sender.send(net.listen(&bind_address).await));
            });
            let listen_error = |reason: String| {
                StartError::from(RpcError::Listen { endpoint: endpoint.clone(), reason })
            };
            let listener = bind_result
                .await
                .map_err(|_| listen_error("the runtime has shut down".to_owned()))?
                .map_err(|error| listen_error(error.to_string()))?;
            let admitted = self.exposure().admit(&*listener, &env.log);
            admitted.map_err(|error| listen_error(error.to_string()))?;
            let address = Endpoint::new(endpoint.host(), listener.port());

            let groups = Groups::new(self);
            let server = Arc::new(Server {
                routes: Arc::new(Routes::new(groups)),
                report_permits: Semaphore::new(MAX_CONCURRENT_REPORTS),
                closed: Notify::new(),
            });
            env.spawn_on_loop(
                "status port",
                Arc::clone(&server).accept_loop(listener, env.clone()),
            );
            env.spawn_on_loop(
                "status history",
                sample_history(Arc::downgrade(&server), env.clone()),
            );
            let log = env.log.clone();
            info!(log, "status port listening"; "address" => %address);
            Ok(StatusPort { address, has_tls, server, log })
        })
    }
}

impl StatusPort {
    /// Returns the listening address, with the actual port if port 0 was requested.
    pub const fn address(&self) -> &Endpoint {
        &self.address
    }

    /// Returns the URL of the status page, such as `http://127.0.0.1:9090`.
    pub fn url(&self) -> String {
        format!("{}://{}", if self.has_tls { "https" } else { "http" }, self.address)
    }

    /// Makes the status page also show a group that has no node in this process.
    ///
    /// `members` lists some of the group's members, which are queried over RPC.
    pub fn watch(self, group: GroupId, members: Configuration) -> Self {
        self.server.routes.groups.watch(group, members);
        self
    }

    /// Makes the status page also show all groups of the processes at `seeds`, and of the processes
    /// that share groups with them.
    pub fn watch_cluster(self, seeds: Vec<Endpoint>) -> Self {
        self.server.routes.groups.watch_cluster(seeds);
        self
    }

    /// Allows `name` in the `Host` header of requests.
    ///
    /// IP addresses, `localhost` and the host names of this runtime's nodes are always allowed.
    /// Other names are rejected with status 421, to prevent DNS rebinding attacks.
    pub fn allow_host(self, name: impl Into<String>) -> Self {
        self.server.routes.allow_host(name.into());
        self
    }
}

impl Drop for StatusPort {
    fn drop(&mut self) {
        info!(self.log, "closing status port: `StatusPort` was dropped";
            "address" => %self.address);
        self.server.closed.notify_one();
    }
}

impl fmt::Debug for StatusPort {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "StatusPort({})", self.address)
    }
}

impl Server {
    async fn accept_loop(self: Arc<Self>, listener: Box<dyn Accept>, env: Env) {
        let acceptor = listener.acceptor();
        let mut incoming = incoming(listener, env.clone());
        loop {
            let (accepted, slot) = tokio::select! {
                biased;
                () = self.closed.notified() => return,
                Some(connection) = incoming.next() => connection,
            };
            let server = Arc::clone(&self);
            let acceptor = acceptor.clone();
            let timeout = env.sleep(REQUEST_TIMEOUT);
            env.spawn_on_loop("status request", async move {
                tokio::select! {
                    biased;
                    () = slot.evicted() => {}
                    () = server.handshake_and_serve(acceptor, accepted, &slot) => {}
                    () = timeout => {}
                }
            });
        }
    }

    async fn handshake_and_serve(
        &self,
        acceptor: Option<Arc<dyn Acceptor>>,
        Accepted { stream, from }: Accepted,
        slot: &PendingSlot,
    ) {
        let Some(acceptor) = acceptor else {
            // Without TLS there is no handshake, and every client is authorized.
            let is_authorized = true;
            self.serve(stream, is_authorized, slot).await;
            return;
        };
        // Unlike the Raft port, this port does not log failed handshakes, because the HTTP client
        // already shows the error to its user.
        let Ok(Authenticated { stream, peer }) = acceptor.handshake(stream, &from).await else {
            return;
        };
        let is_authorized = peer.is_some_and(|peer| peer.identity.has_access(Access::Monitor));
        self.serve(stream, is_authorized, slot).await;
    }

    /// Serves one request.
    ///
    /// A connection starts with a `slot` among the pending ones, and can be evicted while it
    /// holds that slot. It releases the slot only after it has acquired one of `report_permits`.
    /// Every connection thus holds a slot or a permit, and both are limited. This bounds the
    /// connections of clients that never send a request or never read the response.
    async fn serve(&self, stream: Box<dyn Stream>, is_authorized: bool, slot: &PendingSlot) {
        // The permit is held until the response is written.
        let permit = &OnceLock::new();
        let service = service_fn(|request| async move {
            if is_authorized && !is_probe(&request) {
                drop(permit.set(self.report_permits.acquire().await));
                slot.release();
            }
            Arc::clone(&self.routes).respond(request, is_authorized).await
        });
        let mut http = http1::Builder::new();
        let connection = http
            .keep_alive(false)
            .max_buf_size(MAX_HEADER_BYTES)
            .serve_connection(TokioIo::new(stream), service);
        // Connection errors concern only the client.
        drop(connection.await);
    }
}

/// Samples the nodes' load for the status page's charts, until the port closes.
async fn sample_history(server: Weak<Server>, env: Env) {
    loop {
        let Some(server) = server.upgrade() else { return };
        server.routes.groups.sample_load().await;
        drop(server);
        env.sleep(SAMPLE_INTERVAL).await;
    }
}
