//! The seam to the network: bytes over any two-way stream, be it TCP or a pipe in a test.

mod pending;
mod pipe;
mod tcp;
#[cfg(feature = "tls")]
pub mod tls;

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

/// A two-way stream of bytes.
pub trait Stream: AsyncRead + AsyncWrite + Send + Unpin {}

impl<S: AsyncRead + AsyncWrite + Send + Unpin> Stream for S {}

/// Connects and listens.
pub trait Net: Send + Sync + 'static {
    /// Connects. A name is resolved anew every time. May take for ever: the caller has a timeout.
    fn connect(&self, to: &Endpoint) -> BoxFuture<'static, io::Result<Box<dyn Stream>>>;

    /// The addresses to which the name of the endpoint leads now. Empty if its host is no name, or if the name has no address.
    fn addresses(&self, _endpoint: &Endpoint) -> BoxFuture<'static, Vec<SocketAddr>> {
        ready(Vec::new())
    }

    /// Makes a new connection to this endpoint ready for frames. It may take a while, as the other side greets one after the other.
    fn client_handshake(
        &self,
        stream: Box<dyn Stream>,
        _to: &Endpoint,
    ) -> BoxFuture<'static, io::Result<Box<dyn Stream>>> {
        ready(Ok(stream))
    }

    /// Opens a port. Port 0 stands for any free one.
    fn listen(&self, at: &Endpoint) -> BoxFuture<'static, io::Result<Box<dyn Accept>>>;
}

/// An open port. Dropping it closes the port.
pub trait Accept: Send {
    /// The number of the port.
    fn port(&self) -> i32;

    /// The addresses of this machine at which it is open, if it is a port of the operating system.
    fn addresses(&self) -> &[SocketAddr] {
        &[]
    }

    /// How many connections the system can bear, if that is known.
    fn connection_limit(&self) -> usize {
        usize::MAX
    }

    /// Who decides about new connections. None: they are let in as they come.
    fn acceptor(&self) -> Option<Arc<dyn Acceptor>> {
        None
    }

    /// The next connection. Cancelling loses no connection.
    fn accept(&mut self) -> BoxFuture<'_, io::Result<Accepted>>;
}

/// An accepted connection.
pub struct Accepted {
    /// The connection.
    pub stream: Box<dyn Stream>,
    /// The client, for log lines.
    pub from: String,
}

/// Finds out who is at the other end of a new connection.
pub trait Acceptor: Send + Sync {
    /// Who may come in, for the log.
    fn describe_policy(&self) -> String;

    /// Greets a client from this address, in the task of its connection: a slow one keeps nobody else out. An error of the kind
    /// `UnexpectedEof` says that it left without a word.
    fn handshake<'a>(
        &'a self,
        stream: Box<dyn Stream>,
        from: &'a str,
    ) -> BoxFuture<'a, io::Result<Authenticated>>;

    /// What it has counted so far.
    fn traffic(&self) -> TlsStats;
}

/// A connection that was let in.
pub struct Authenticated {
    /// The connection, ready for frames.
    pub stream: Box<dyn Stream>,
    /// What its certificate tells; none if it came without one, and may do everything.
    pub peer: Option<PeerIdentity>,
}

/// What a certificate tells.
pub struct PeerIdentity {
    /// Whose it is.
    pub identity: Arc<Identity>,
    /// Whether it lets its owner speak for a member at this host. None: nobody asks.
    pub host_check: Option<HostCheck>,
    /// Whether an explicit list of members names the certificate. Such a connection does not count
    /// towards `max_connections`, so clients cannot lock a member out.
    pub is_listed_member: bool,
}

/// Tells whether a certificate is valid for a host.
pub type HostCheck = Box<dyn Fn(&str) -> bool + Send + Sync>;

/// Returns the host part of [`Accepted::from`].
pub(crate) fn host_of(from: &str) -> &str {
    from.rsplit_once(':').map_or(from, |(host, _)| host)
}

/// The port as the operating system wants it.
fn port_number(at: &Endpoint) -> io::Result<u16> {
    let invalid = |_| io::Error::new(io::ErrorKind::InvalidInput, format!("{at}: no valid port"));
    u16::try_from(at.port()).map_err(invalid)
}
