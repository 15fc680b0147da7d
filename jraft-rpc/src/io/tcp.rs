//! Connects and listens over TCP. Corresponds to `RpcServer` and `AbstractConnectionFactory` in
//! bolt, SOFAJRaft's RPC library.

use std::collections::BTreeSet;
use std::future::{Future, poll_fn};
use std::io;
use std::net::SocketAddr;
use std::task::Poll;

use jraft_spi::Endpoint;
use jraft_spi::env::BoxFuture;
use tokio::net::{TcpListener, TcpSocket, lookup_host};

use super::{Accept, Accepted, Net, Stream, platform, port_number};

/// A [`Net`] over TCP, with `TCP_NODELAY` and keepalive. Requires a tokio runtime with I/O enabled.
///
/// SOFAJRaft listens on all interfaces. `TcpNet` binds only the endpoint's IP address, or the
/// addresses of its host name, so that the port is not exposed to other networks by accident. Use
/// `0.0.0.0` or `[::]` to listen on all interfaces.
#[derive(Clone, Copy, Debug, Default)]
pub struct TcpNet;

impl Net for TcpNet {
    fn connect(&self, to: &Endpoint) -> BoxFuture<'static, io::Result<Box<dyn Stream>>> {
        let to = to.clone();
        Box::pin(async move { connect_any(&resolve(&to).await?, connect).await })
    }

    fn addresses(&self, endpoint: &Endpoint) -> BoxFuture<'static, io::Result<Vec<SocketAddr>>> {
        let endpoint = endpoint.clone();
        Box::pin(async move {
            let has_host_name =
                port_number(&endpoint).is_ok_and(|port| literal_address(&endpoint, port).is_none());
            if has_host_name { resolve(&endpoint).await } else { Ok(Vec::new()) }
        })
    }

    fn listen(&self, endpoint: &Endpoint) -> BoxFuture<'static, io::Result<Box<dyn Accept>>> {
        let endpoint = endpoint.clone();
        Box::pin(async move {
            let listeners = bind_local_addresses(&endpoint).await?;
            let addresses: io::Result<_> = listeners.iter().map(TcpListener::local_addr).collect();
            Ok(Box::new(TcpAccept { listeners, addresses: addresses? }) as Box<dyn Accept>)
        })
    }
}

/// Returns at least one address.
async fn resolve(to: &Endpoint) -> io::Result<Vec<SocketAddr>> {
    let port = port_number(to)?;
    if let Some(address) = literal_address(to, port) {
        return Ok(vec![address]);
    }
    let mut addresses: Vec<_> = lookup_host((to.host(), port)).await?.collect();
    // `/etc/hosts` may list an address twice, and a second listener could not bind it.
    let mut seen = BTreeSet::new();
    addresses.retain(|address| seen.insert(*address));
    if addresses.is_empty() {
        return Err(io::Error::other(format!("{to}: host name has no address")));
    }
    Ok(addresses)
}

/// Returns the socket address if the host is an IP literal.
fn literal_address(endpoint: &Endpoint, port: u16) -> Option<SocketAddr> {
    format!("{}:{port}", endpoint.host()).parse().ok()
}

/// Connects to all addresses concurrently, and returns the first connection that is established.
/// With sequential attempts, one unresponsive address, such as a stale one or an IPv6 address
/// without a route, would use up the timeout before the others were tried.
///
/// `addresses` must not be empty. If all attempts fail, the error is `ConnectionRefused` only if
/// every attempt was refused.
pub(crate) async fn connect_any<F: Future<Output = io::Result<Box<dyn Stream>>>>(
    addresses: &[SocketAddr],
    connect: impl Fn(SocketAddr) -> F,
) -> io::Result<Box<dyn Stream>> {
    let attempts = addresses.iter().copied().take(MAX_ADDRESSES);
    let mut attempts: Vec<_> = attempts.map(|address| Box::pin(connect(address))).collect();
    let mut previous_error = None;
    poll_fn(|context| {
        let mut i = 0;
        while i < attempts.len() {
            match attempts[i].as_mut().poll(context) {
                Poll::Pending => i += 1,
                Poll::Ready(Ok(stream)) => return Poll::Ready(Ok(stream)),
                Poll::Ready(Err(error)) => {
                    drop(attempts.remove(i));
                    // Keep the previous error if this attempt was refused, so that any other kind
                    // of error takes precedence.
                    let is_refused = error.kind() == io::ErrorKind::ConnectionRefused;
                    let error = match previous_error.take() {
                        Some(previous) if is_refused => previous,
                        _ => error,
                    };
                    if attempts.is_empty() {
                        return Poll::Ready(Err(error));
                    }
                    previous_error = Some(error);
                }
            }
        }
        Poll::Pending
    })
    .await
}

async fn connect(address: SocketAddr) -> io::Result<Box<dyn Stream>> {
    let socket = socket_for(&address)?;
    socket.set_keepalive(true)?;
    let stream = socket.connect(address).await?;
    stream.set_nodelay(true)?;
    Ok(Box::new(stream))
}

/// Listens on every address of the endpoint's host that belongs to this machine, because a client
/// may connect to any address that the host name resolves to.
async fn bind_local_addresses(endpoint: &Endpoint) -> io::Result<Vec<TcpListener>> {
    let mut port = port_number(endpoint)?;
    let addresses = resolve(endpoint)
        .await
        .map_err(|error| listen_hint_error(&format!("cannot resolve host name: {error}")))?;
    let mut listeners = Vec::new();
    let mut unavailable_ips = Vec::new();
    for mut address in addresses {
        address.set_port(port);
        match bind(address) {
            Ok(listener) => {
                // If port 0 was requested, bind the remaining addresses to the same port.
                port = listener.local_addr()?.port();
                listeners.push(listener);
            }
            Err(error) if is_foreign_address(&error) => {
                unavailable_ips.push(address.ip().to_string());
            }
            Err(error) => return Err(error),
        }
    }
    if listeners.is_empty() {
        return Err(listen_hint_error(&format!(
            "not a local address: {}",
            unavailable_ips.join(", ")
        )));
    }
    Ok(listeners)
}

/// Returns whether `error` means that this machine lacks an address, or its whole family.
fn is_foreign_address(error: &io::Error) -> bool {
    error.kind() == io::ErrorKind::AddrNotAvailable || platform::is_family_unsupported(error)
}

/// Builds an error that explains how to listen behind NAT or in a container.
fn listen_hint_error(problem: &str) -> io::Error {
    io::Error::new(
        io::ErrorKind::AddrNotAvailable,
        format!(
            "{problem}; set the address with `RaftGroupBuilder::listen` or `--listen` (0.0.0.0 \
             listens on all interfaces)"
        ),
    )
}

fn bind(address: SocketAddr) -> io::Result<TcpListener> {
    let socket = socket_for(&address)?;
    platform::allow_rebinding(&socket)?;
    if address.is_ipv6() {
        platform::accept_ipv4(&socket)?;
    }
    // Accepted connections inherit this option.
    socket.set_keepalive(true)?;
    socket.bind(address)?;
    socket.listen(BACKLOG)
}

fn socket_for(address: &SocketAddr) -> io::Result<TcpSocket> {
    if address.is_ipv4() { TcpSocket::new_v4() } else { TcpSocket::new_v6() }
}

/// The listening sockets of one port, one for each bound address. There is at least one.
struct TcpAccept {
    listeners: Vec<TcpListener>,
    addresses: Vec<SocketAddr>,
}

impl Accept for TcpAccept {
    fn port(&self) -> i32 {
        self.addresses[0].port().into()
    }

    fn addresses(&self) -> &[SocketAddr] {
        &self.addresses
    }

    /// Returns half of the file descriptor limit. The other half is reserved for files, without
    /// which a node cannot accept writes.
    fn connection_limit(&self) -> usize {
        platform::open_file_limit().map_or(usize::MAX, |files| files / 2)
    }

    fn accept(&mut self) -> BoxFuture<'_, io::Result<Accepted>> {
        Box::pin(async move {
            let accepted = poll_fn(|context| {
                let mut polls = self.listeners.iter().map(|listener| listener.poll_accept(context));
                polls.find(Poll::is_ready).unwrap_or(Poll::Pending)
            });
            let (stream, from) = accepted.await?;
            // If this fails, the connection is broken, and the next read reports it.
            drop(stream.set_nodelay(true));
            Ok(Accepted { stream: Box::new(stream), from: from.to_string() })
        })
    }
}

/// Maximum number of addresses to try per host name.
const MAX_ADDRESSES: usize = 8;
/// The `listen` backlog.
const BACKLOG: u32 = 4096;

#[cfg(test)]
mod tests {
    use super::*;

    #[cfg_attr(not(target_os = "linux"), ignore = "needs the behaviour of a full backlog on Linux")]
    #[test]
    fn unresponsive_address_does_not_delay_others() {
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
        runtime.block_on(async {
            // Create an unresponsive address: Linux ignores connection attempts while a listener's
            // backlog is full.
            let socket = TcpSocket::new_v4().unwrap();
            socket.bind("127.0.0.1:0".parse().unwrap()).unwrap();
            let full_listener = socket.listen(0).unwrap();
            let unresponsive_addr = full_listener.local_addr().unwrap();
            let _backlog_filler = connect(unresponsive_addr).await.unwrap();
            let closed_addr = "127.0.0.1:1".parse().unwrap();
            let live_listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
            let addresses =
                [closed_addr, unresponsive_addr, live_listener.local_addr().unwrap(), closed_addr];
            let timeout = std::time::Duration::from_secs(1);
            #[allow(clippy::disallowed_methods, reason = "test timeout")]
            let result = tokio::time::timeout(timeout, connect_any(&addresses, connect)).await;
            assert!(result.expect("an unresponsive address must not block the others").is_ok());
            assert!(connect_any(&[closed_addr, closed_addr], connect).await.is_err());
        });
    }

    #[cfg(target_os = "linux")]
    #[test]
    fn address_of_disabled_family_is_skipped_but_not_one_in_use() {
        use rustix::io::Errno;
        assert!(is_foreign_address(&Errno::AFNOSUPPORT.into()));
        assert!(!is_foreign_address(&Errno::ADDRINUSE.into()));
    }

    #[cfg(unix)] // Windows has no limit on open files.
    #[test]
    fn connections_may_use_half_of_the_soft_open_file_limit() {
        let shell = std::process::Command::new("sh").args(["-c", "ulimit -Sn"]).output().unwrap();
        let files: Option<usize> = str::from_utf8(&shell.stdout).unwrap().trim().parse().ok();
        let accept = TcpAccept { listeners: Vec::new(), addresses: Vec::new() };
        assert_eq!(accept.connection_limit(), files.map_or(usize::MAX, |files| files / 2));
    }
}
