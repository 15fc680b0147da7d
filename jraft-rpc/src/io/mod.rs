//! The network abstraction: byte streams over TCP, TLS or in-memory pipes.
//!
//! Clients and servers use only the [`Net`] trait, so they are independent of TLS. A listening port
//! ([`Accept`]) may have an [`Acceptor`], which authenticates each new connection and returns the
//! client's [`PeerIdentity`].

mod pending;
mod pipe;
mod platform;
mod tcp;
#[cfg(feature = "tls")]
pub(crate) mod tls;

use std::io;
use std::net::SocketAddr;
use std::sync::Arc;

use jraft_spi::Endpoint;
use jraft_spi::env::{BoxFuture, ready};
use jraft_spi::identity::Identity;
use jraft_spi::stats::TlsStats;
use tokio::io::{AsyncRead, AsyncWrite};

#[doc(hidden)]
pub use pending::{PendingConnections, PendingSlot};
pub use pipe::PipeNet;
pub use tcp::TcpNet;
pub(crate) use tcp::connect_any;

/// The payload of an [`io::Error`] that occurs when either side rejects the other's TLS
/// certificate.
#[derive(Debug, thiserror::Error)]
#[error("{reason}")]
pub(crate) struct RejectedCertificate {
    pub(crate) reason: String,
    /// Whether the handshake has failed. A client of TLS 1.3 learns that only when it reads, after
    /// it has sent requests which the server discards.
    pub(crate) in_handshake: bool,
}

/// A bidirectional byte stream.
pub trait Stream: AsyncRead + AsyncWrite + Send + Unpin {}

impl<S: AsyncRead + AsyncWrite + Send + Unpin> Stream for S {}

/// A network that opens connections and listening ports: TCP by default, or a custom transport.
///
/// The library sends opaque bytes over the streams, which must be reliable and ordered. It opens up
/// to three connections to each peer, and adds framing, limits, timeouts and optionally TLS.
///
/// The futures of this trait may be dropped at any time, which cancels the operation.
pub trait Net: Send + Sync + 'static {
    /// Opens a connection, resolving the host name on every call. The caller applies the timeout.
    ///
    /// # Errors
    /// Fails if the name cannot be resolved or the connection cannot be established. Return
    /// `ConnectionRefused` only if no process is listening: a follower concludes from this error
    /// that the leader's process has exited.
    fn connect(&self, to: &Endpoint) -> BoxFuture<'static, io::Result<Box<dyn Stream>>>;

    /// Resolves the endpoint's host name. A client then calls [`connect`](Self::connect) with each
    /// address, or with the endpoint itself if the list is empty.
    ///
    /// Returns an empty list if the host is an IP address. The default implementation always
    /// returns an empty list.
    ///
    /// # Errors
    /// Fails if the name cannot be resolved.
    fn addresses(&self, _endpoint: &Endpoint) -> BoxFuture<'static, io::Result<Vec<SocketAddr>>> {
        ready(Ok(Vec::new()))
    }

    /// Performs the client side of the handshake, such as a TLS handshake, on a new connection.
    ///
    /// This can be slow, because servers rate-limit handshakes. The default implementation returns
    /// the stream unchanged.
    ///
    /// # Errors
    /// Fails if the handshake fails or the server is not trusted.
    fn client_handshake(
        &self,
        stream: Box<dyn Stream>,
        _to: &Endpoint,
    ) -> BoxFuture<'static, io::Result<Box<dyn Stream>>> {
        ready(Ok(stream))
    }

    /// Opens a listening port. Port 0 selects a free port.
    ///
    /// # Errors
    /// Returns `AddrInUse` if the port is taken, `InvalidInput` if its number is out of range, and
    /// `AddrNotAvailable` if the address is not local.
    fn listen(&self, endpoint: &Endpoint) -> BoxFuture<'static, io::Result<Box<dyn Accept>>>;
}

/// A listening port. Dropping it closes the port.
pub trait Accept: Send {
    /// Returns the bound port number.
    fn port(&self) -> i32;

    /// Returns the bound socket addresses. The list is empty for a port without a socket.
    fn addresses(&self) -> &[SocketAddr] {
        &[]
    }

    /// Returns the maximum number of connections that the system allows, or `usize::MAX` if
    /// unknown.
    fn connection_limit(&self) -> usize {
        usize::MAX
    }

    /// Returns the acceptor that authenticates new connections, or `None` if they need no
    /// handshake.
    #[doc(hidden)]
    fn acceptor(&self) -> Option<Arc<dyn Acceptor>> {
        None
    }

    /// Accepts the next connection.
    ///
    /// # Errors
    /// Returns the error of the underlying `accept`, for example when file descriptors run out. The
    /// port stays usable.
    ///
    /// # Cancel safety
    /// Implementations must not lose a connection when the future is dropped.
    fn accept(&mut self) -> BoxFuture<'_, io::Result<Accepted>>;
}

/// An accepted connection.
pub struct Accepted {
    /// The byte stream, before any handshake.
    pub stream: Box<dyn Stream>,
    /// The client's address, usually `ip:port`. Used for logging and for per-host limits.
    pub from: String,
}

impl std::fmt::Debug for Accepted {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Accepted").field("from", &self.from).finish_non_exhaustive()
    }
}

/// Authenticates incoming connections.
pub trait Acceptor: Send + Sync {
    /// Describes the access policy, for logging.
    fn describe_policy(&self) -> String;

    /// Performs the server side of the handshake with the client at `client_addr`.
    ///
    /// The handshake runs in the connection's own task, so a slow client does not block others.
    ///
    /// # Errors
    /// Returns `UnexpectedEof` if the client disconnects without sending anything; the server does
    /// not log this error. Any other error describes why the client was rejected.
    ///
    /// # Cancel safety
    /// Dropping the future closes the connection.
    fn handshake<'a>(
        &'a self,
        stream: Box<dyn Stream>,
        client_addr: &'a str,
    ) -> BoxFuture<'a, io::Result<Authenticated>>;

    /// Returns the handshake and certificate statistics.
    fn stats(&self) -> TlsStats;
}

/// A connection that has completed the [`Acceptor`]'s handshake.
pub struct Authenticated {
    /// The byte stream, ready for frames.
    pub stream: Box<dyn Stream>,
    /// The client's identity, or `None` for a plaintext connection, which has **full access**.
    pub peer: Option<PeerIdentity>,
}

impl std::fmt::Debug for Authenticated {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Authenticated").field("peer", &self.peer).finish_non_exhaustive()
    }
}

/// The authenticated identity of a client.
pub struct PeerIdentity {
    /// The names in the client's certificate, and the roles that they grant.
    pub identity: Arc<Identity>,
    /// Verifies the sender that a request names: the client's certificate must be valid for that
    /// sender's host name. `None` disables the check.
    pub host_check: Option<HostCheck>,
    /// Whether the certificate has a name from the configured list of members. Such a connection
    /// does not count towards `max_connections`, so a member can connect even if clients have
    /// reached that limit.
    pub is_listed_member: bool,
}

impl std::fmt::Debug for PeerIdentity {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("PeerIdentity").field("identity", &self.identity).finish_non_exhaustive()
    }
}

/// A function that returns whether a certificate is valid for the given host.
pub type HostCheck = Box<dyn Fn(&str) -> bool + Send + Sync>;

/// Returns the host part of [`Accepted::from`].
pub(crate) fn address_host(client_addr: &str) -> &str {
    client_addr.rsplit_once(':').map_or(client_addr, |(host, _)| host)
}

/// Validates the endpoint's port number.
fn port_number(endpoint: &Endpoint) -> io::Result<u16> {
    let invalid_port =
        |_| io::Error::new(io::ErrorKind::InvalidInput, format!("{endpoint}: invalid port"));
    u16::try_from(endpoint.port()).map_err(invalid_port)
}
