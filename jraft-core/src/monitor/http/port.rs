//! `StatusPort`: an open port, its limits, and the numbers of the last minutes.

use std::fmt;
use std::sync::{Arc, OnceLock, Weak};
use std::time::Duration;

use hyper::server::conn::http1;
use hyper::service::service_fn;
use jraft_rpc::io::{
    Accept, Accepted, Acceptor, Authenticated, Net, PendingConnections, PendingSlot, Stream, TcpNet,
};
use jraft_spi::env::Env;
use jraft_spi::identity::Access;
use jraft_spi::rpc::RpcError;
use jraft_spi::{Configuration, Endpoint, GroupId};
#[cfg(feature = "tls")]
use slog::warn;
use slog::{Logger, info};
use tokio::sync::{Notify, Semaphore, oneshot};

use super::group::Groups;
use super::routes::{Routes, is_probe};
use super::stream::HyperStream;
use crate::service::{Runtime, StartError};

/// A port that shows how the nodes of a runtime are. Dropping this closes it.
#[must_use = "the port is open as long as this lives"]
pub struct StatusPort {
    address: Endpoint,
    has_tls: bool,
    server: Arc<Server>,
    log: Logger,
}

struct Server {
    routes: Arc<Routes>,
    /// Limits concurrent requests for pages, metrics and JSON, whose responses can be large.
    reports: Semaphore,
    closed: Notify,
}

/// Maximum number of pages, metrics and JSON responses in flight. Health probes do not count.
const MAX_REPORTS: usize = 16;
/// A connection has one request, and must be done with it after this time.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(8);
/// hyper allows no fewer. What is in a request of ours has a fraction of this.
const MAX_HEADER_BYTES: usize = 8192;
/// How often the numbers of the page get another point.
const SAMPLE_INTERVAL: Duration = Duration::from_secs(5);

impl Runtime {
    /// Opens a port that shows how the nodes of this runtime are, to browsers, Prometheus and Kubernetes: `/` is a page, `/metrics`, `/livez`,
    /// `/readyz` and `/status.json` are for programs. `at` is an address such as `127.0.0.1:9090`; with port 0 the system chooses one.
    ///
    /// It needs no password, and changes nothing. Open it before the groups start: then a long recovery can be watched.
    ///
    /// # Errors
    /// `at` is no address, or it cannot be opened.
    pub async fn serve_status(&self, at: &str) -> Result<StatusPort, StartError> {
        #[cfg(feature = "tls")]
        if self.has_tls() {
            let text = "the status port speaks plain HTTP, though this runtime has certificates; `serve_status_with_tls` uses them";
            warn!(self.env().log, "{}", text; "at" => at);
        }
        self.serve_status_on(Arc::new(TcpNet), at, false).await
    }

    /// The same with the certificates of this runtime, for `https`. Browsers and Prometheus must show a certificate, too: that of a member or of an
    /// admin. Kubernetes has none to show, so `/livez` and `/readyz` tell everybody whether all is well, but not what is wrong.
    ///
    /// # Errors
    /// As for [`Self::serve_status`], or the runtime has no certificates.
    #[cfg(feature = "tls")]
    pub async fn serve_status_with_tls(&self, at: &str) -> Result<StatusPort, StartError> {
        self.serve_status_on(self.anonymous_tls_net()?, at, true).await
    }

    async fn serve_status_on(
        &self,
        net: Arc<dyn Net>,
        at: &str,
        has_tls: bool,
    ) -> Result<StatusPort, StartError> {
        let endpoint: Endpoint = at.parse()?;
        let env = self.env();
        let (sender, opened) = oneshot::channel();
        let bind_to = endpoint.clone();
        // On the loop, since a socket belongs to the executor on which it is opened.
        env.spawn_on_loop("status port", async move {
            drop(sender.send(net.listen(&bind_to).await));
        });
        let failed = |reason: String| {
            StartError::from(RpcError::Listen { endpoint: endpoint.clone(), reason })
        };
        let accept = opened
            .await
            .map_err(|_| failed("the runtime has ended".to_owned()))?
            .map_err(|error| failed(error.to_string()))?;
        let address = Endpoint::new(endpoint.host(), accept.port());
        let groups = Groups::new(self);
        let server = Arc::new(Server {
            routes: Arc::new(Routes::new(groups)),
            reports: Semaphore::new(MAX_REPORTS),
            closed: Notify::new(),
        });
        env.spawn_on_loop("status port", Arc::clone(&server).accept(accept, env.clone()));
        env.spawn_on_loop("status history", sample_history(Arc::downgrade(&server), env.clone()));
        let log = env.log.clone();
        info!(log, "the status port is open"; "at" => %address);
        Ok(StatusPort { address, has_tls, server, log })
    }
}

impl StatusPort {
    /// Where it is.
    pub const fn address(&self) -> &Endpoint {
        &self.address
    }

    /// What a browser on this machine opens.
    pub fn url(&self) -> String {
        format!("{}://{}", if self.has_tls { "https" } else { "http" }, self.address)
    }

    /// Shows a group, too, that has no node in this process. `members` are some of its members.
    pub fn watch(self, group: GroupId, members: Configuration) -> Self {
        self.server.routes.groups.watch(group, members);
        self
    }

    /// Lets browsers use this name for the port, too. Addresses, `localhost` and the names of members are allowed anyway; others are refused, or
    /// a page from elsewhere could read this one by a name of its own.
    pub fn allow_host(self, name: impl Into<String>) -> Self {
        self.server.routes.allow(name.into());
        self
    }
}

impl Drop for StatusPort {
    fn drop(&mut self) {
        info!(self.log, "the status port closes: its `StatusPort` was dropped"; "at" => %self.address);
        self.server.closed.notify_one();
    }
}

impl fmt::Debug for StatusPort {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "StatusPort({})", self.address)
    }
}

impl Server {
    async fn accept(self: Arc<Self>, mut accept: Box<dyn Accept>, env: Env) {
        let capacity = PendingConnections::capacity_for(accept.connection_limit());
        let pending = PendingConnections::new(capacity);
        loop {
            let accepted = tokio::select! {
                biased;
                () = self.closed.notified() => return,
                accepted = accept.accept() => accepted,
            };
            let Ok(accepted) = accepted else {
                // Out of file descriptors, most likely.
                pending.evict();
                env.sleep(Duration::from_millis(100)).await;
                continue;
            };
            let (accepted, slot) = pending.add(accepted).await;
            let server = Arc::clone(&self);
            let acceptor = accept.acceptor();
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
        let Some(acceptor) = acceptor else { return self.serve(stream, true, slot).await };
        // The port of the group logs who is refused there, and why. Here it is the matter of the client.
        let Ok(Authenticated { stream, peer }) = acceptor.handshake(stream, &from).await else {
            return;
        };
        let is_authorized = peer.is_some_and(|peer| peer.identity.has_access(Access::MemberOrAdmin));
        self.serve(stream, is_authorized, slot).await;
    }

    /// Serves one request. The connection stays in the pending pool unless it gets a report permit,
    /// so a client that never sends a request or never reads its response can be evicted.
    async fn serve(&self, stream: Box<dyn Stream>, is_authorized: bool, slot: &PendingSlot) {
        // Held until the response is written.
        let permit = &OnceLock::new();
        let service = service_fn(|request| async move {
            if is_authorized && !is_probe(&request) {
                drop(permit.set(self.reports.acquire().await));
                slot.release();
            }
            Arc::clone(&self.routes).respond(request, is_authorized).await
        });
        let mut http = http1::Builder::new();
        let connection = http
            .keep_alive(false)
            .max_buf_size(MAX_HEADER_BYTES)
            .serve_connection(HyperStream(stream), service);
        // Whatever is wrong with a connection is the matter of its client.
        drop(connection.await);
    }
}

/// Takes a point for the lines of the page, as long as the port is open.
async fn sample_history(server: Weak<Server>, env: Env) {
    loop {
        let Some(port) = server.upgrade() else { return };
        port.routes.groups.sample_load().await;
        drop(port);
        env.sleep(SAMPLE_INTERVAL).await;
    }
}
