//! A port for the application's own protocol, with the TLS identity of its runtime.

use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use futures_util::StreamExt;
use futures_util::stream::{self, BoxStream, FuturesUnordered};
use jraft_rpc::internal::{Acceptor, Authenticated, PendingConnections, PendingSlot};
use jraft_rpc::{Accept, Accepted, Stream};
use jraft_spi::Endpoint;
use jraft_spi::env::{BoxFuture, Env};
use jraft_spi::identity::{Access, Identity};
use jraft_spi::log_limit::LogLimit;
use jraft_spi::rpc::RpcError;

use super::connection_quota::ConnectionQuota;
use super::{Runtime, StartError};

/// How long a port waits after it has failed to accept a connection.
const ACCEPT_RETRY_DELAY: Duration = Duration::from_millis(100);

type Connection = (Box<dyn Stream>, Caller);

/// A TCP port for the application's own server. Created by [`Runtime::bind`].
///
/// With the feature `axum`, it can be passed to `axum::serve`. Dropping it closes the port.
pub struct AppListener {
    address: Endpoint,
    acceptor: Option<Arc<dyn Acceptor>>,
    incoming: BoxStream<'static, (Accepted, PendingSlot)>,
    handshakes: FuturesUnordered<BoxFuture<'static, Option<Connection>>>,
    env: Env,
    quota: ConnectionQuota,
    refusals: LogLimit,
}

/// The other end of a connection to an [`AppListener`].
///
/// With the feature `axum`, a handler gets it as `ConnectInfo<Caller>`, if the router was converted
/// with `into_make_service_with_connect_info::<Caller>()`.
#[derive(Clone, Debug)]
#[non_exhaustive]
pub struct Caller {
    /// Its IP address and port.
    pub address: String,
    /// The names and roles of its certificate, or `None` without TLS.
    pub identity: Option<Arc<Identity>>,
}

impl Runtime {
    /// Opens a TCP port for the application's own server, such as one for HTTP.
    ///
    /// The port is protected like the Raft port. With TLS, it presents this process's certificate,
    /// follows its rotation, and accepts only the certificates of clients, admins and members.
    /// Without TLS, any but a loopback address needs [`insecure`](crate::RuntimeBuilder::insecure).
    ///
    /// The port uses at most a quarter of the limit on open files, and closes further connections.
    /// With TLS, one client gets at most half of them.
    ///
    /// `address` has the form `host:port`. With port 0, the operating system chooses a free port.
    ///
    /// # Errors
    /// Returns [`StartError::Parse`] if `address` is invalid, and [`StartError::Listen`] if it
    /// cannot be bound, or would be open to anyone.
    ///
    /// # Panics
    /// Panics unless it is called in a tokio runtime that has I/O enabled, which then drives the
    /// connections.
    pub async fn bind(&self, address: &str) -> Result<AppListener, StartError> {
        let endpoint: Endpoint = address.parse()?;
        let env = self.env();
        let bind = async {
            let port = self.inner().net.for_application().listen(&endpoint).await?;
            self.exposure().admit(&*port, &env.log).map(|()| port)
        };
        let port = bind.await.map_err(|error| RpcError::Listen {
            endpoint: endpoint.clone(),
            reason: error.to_string(),
        })?;
        Ok(AppListener {
            address: Endpoint::new(endpoint.host(), port.port()),
            acceptor: port.acceptor(),
            quota: ConnectionQuota::new(capacity_beside_handshakes(port.connection_limit())),
            incoming: incoming(port, env.clone()),
            handshakes: FuturesUnordered::new(),
            env,
            refusals: LogLimit::default(),
        })
    }
}

impl AppListener {
    /// Returns the listening address, with the actual port if port 0 was requested.
    pub const fn address(&self) -> &Endpoint {
        &self.address
    }

    /// Waits for the next connection whose caller is allowed. This method is cancel safe.
    ///
    /// Handshakes progress only during this call, so pass each connection to a task of its own. A
    /// connection fails once its certificate is no longer trusted.
    pub async fn accept(&mut self) -> (Box<dyn Stream>, Caller) {
        loop {
            tokio::select! {
                biased;
                Some(outcome) = self.handshakes.next() => {
                    if let Some(connection) = outcome.and_then(|connection| self.admit(connection)) {
                        return connection;
                    }
                }
                Some((accepted, slot)) = self.incoming.next() => {
                    let handshake = authenticate(self.acceptor.clone(), accepted, slot);
                    self.handshakes.push(Box::pin(handshake));
                }
            }
        }
    }

    fn admit(&mut self, (stream, caller): Connection) -> Option<Connection> {
        let identity = caller.identity.as_deref();
        let admitted = match identity {
            Some(identity) if !identity.has_access(Access::Anyone) => Err("it is no client"),
            _ => self.quota.admit(stream, identity.map(Identity::to_string)),
        };
        if let Err(reason) = admitted
            && let Some(suppressed) = self.refusals.try_acquire(self.env.clock.now())
        {
            slog::warn!(self.env.log, "closed a connection to {}: {reason}", self.address;
                "from" => &caller.address, "name" => identity.map(Identity::to_string),
                "suppressed" => suppressed);
        }
        Some((admitted.ok()?, caller))
    }
}

/// The Raft port may take `connection_limit` file descriptors, which are half of all. This port
/// takes half as many, so that the log can still create files and the secret can be read again.
fn capacity_beside_handshakes(connection_limit: usize) -> usize {
    (connection_limit / 2).saturating_sub(PendingConnections::capacity_for(connection_limit))
}

async fn authenticate(
    acceptor: Option<Arc<dyn Acceptor>>,
    Accepted { stream, from: address }: Accepted,
    slot: PendingSlot,
) -> Option<Connection> {
    let Some(acceptor) = acceptor else {
        return Some((stream, Caller { address, identity: None }));
    };
    let Authenticated { stream, peer } = tokio::select! {
        biased;
        () = slot.evicted() => return None,
        result = acceptor.handshake(stream, &address) => result.ok()?,
    };
    Some((stream, Caller { address, identity: peer.map(|peer| peer.identity) }))
}

/// Returns the connections of `port`, without end. Only a bounded number of them can hold their
/// slot: a further one waits until the holder of an evicted slot has dropped that.
pub(crate) fn incoming(
    port: Box<dyn Accept>,
    env: Env,
) -> BoxStream<'static, (Accepted, PendingSlot)> {
    let pending =
        PendingConnections::new(PendingConnections::capacity_for(port.connection_limit()));
    Box::pin(stream::unfold((port, pending, env), |(mut port, pending, env)| async move {
        loop {
            if let Ok(accepted) = port.accept().await {
                return Some((pending.add(accepted).await, (port, pending, env)));
            }
            // The process has probably run out of file descriptors, so free one.
            pending.evict();
            env.sleep(ACCEPT_RETRY_DELAY).await;
        }
    }))
}

impl fmt::Debug for AppListener {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "AppListener({})", self.address)
    }
}

#[cfg(feature = "axum")]
impl axum::serve::Listener for AppListener {
    type Io = Box<dyn Stream>;
    type Addr = Caller;

    async fn accept(&mut self) -> Connection {
        Self::accept(self).await
    }

    fn local_addr(&self) -> std::io::Result<Caller> {
        Ok(Caller { address: self.address.to_string(), identity: None })
    }
}

#[cfg(feature = "axum")]
impl axum::extract::connect_info::Connected<axum::serve::IncomingStream<'_, AppListener>>
    for Caller
{
    fn connect_info(stream: axum::serve::IncomingStream<'_, AppListener>) -> Self {
        stream.remote_addr().clone()
    }
}
