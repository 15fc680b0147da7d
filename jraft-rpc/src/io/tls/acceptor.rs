//! The server side of the TLS handshake.

use std::io;
use std::sync::Arc;
use std::time::Duration;

use jraft_spi::env::BoxFuture;
use jraft_spi::metrics::Counter;
use jraft_spi::stats::TlsStats;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio_rustls::LazyConfigAcceptor;
use tokio_rustls::rustls::server::{self, ServerConfig};
use tokio_rustls::server::TlsStream;

use super::describe::describe_error;
use super::files::PlainRule;
use super::limiter::HandshakeLimiter;
use super::names::{CertifiedHosts, identify};
use super::revocable::Peer;
use super::shared::{Current, Shared};
use super::trust::Side;
use crate::bolt::looks_like;
use crate::io::{Acceptor, Authenticated, HostCheck, PeerIdentity, Stream};

/// Authenticates the connections of one port.
pub(super) struct TlsAcceptor {
    shared: Arc<Shared>,
    /// Whether clients may connect without a certificate.
    allows_anonymous: bool,
    limiter: HandshakeLimiter,
    succeeded: Counter,
    failed: Counter,
    plain: Counter,
}

impl TlsAcceptor {
    pub(super) fn new(shared: Arc<Shared>, allows_anonymous: bool) -> Self {
        Self {
            limiter: HandshakeLimiter::new(shared.env.clone()),
            shared,
            allows_anonymous,
            succeeded: Counter::default(),
            failed: Counter::default(),
            plain: Counter::default(),
        }
    }

    /// Detects the protocol from the first bytes, and accepts or rejects the connection.
    async fn detect_and_accept(
        &self,
        mut stream: Box<dyn Stream>,
        from: &str,
    ) -> io::Result<Authenticated> {
        let mut first = [0; SNIFF_BYTES];
        let len = stream.read(&mut first).await?;
        let first = &first[..len];
        let current = self.shared.current();
        match first {
            [] => Err(io::ErrorKind::UnexpectedEof.into()),
            [TLS_HANDSHAKE, ..] => self.authenticate(stream, first, from, &current).await,
            [BOLT_1 | BOLT_2, ..] if current.files.plain == PlainRule::Accept => {
                self.plain.add(1);
                let (rest, write_half) = tokio::io::split(stream);
                let all = io::Cursor::new(first.to_vec()).chain(rest);
                let stream = Box::new(tokio::io::join(all, write_half));
                let tracked = Peer::new(Vec::new(), Side::Client, None, u64::MAX);
                Ok(Authenticated {
                    stream: self.shared.track(&current, tracked, stream),
                    peer: None,
                })
            }
            _ => {
                tokio::select! {
                    biased;
                    () = reject_plaintext(stream) => {}
                    () = self.shared.env.sleep(REJECT_LINGER) => {}
                }
                let protocol = match first[0] {
                    BOLT_1 | BOLT_2 => "plaintext bolt".to_owned(),
                    _ => looks_like(first),
                };
                Err(io::Error::other(format!("this port requires TLS, but received {protocol}")))
            }
        }
    }

    /// Completes the TLS handshake and derives the client's identity from its certificate.
    async fn authenticate(
        &self,
        stream: Box<dyn Stream>,
        first: &[u8],
        from: &str,
        current: &Arc<Current>,
    ) -> io::Result<Authenticated> {
        let keys = &current.keys;
        let config = if self.allows_anonymous { &keys.anonymous_server } else { &keys.server };
        let stream = self.accept_tls(stream, first, from, Arc::clone(config)).await;
        let stream = stream.map_err(|error| io::Error::other(describe_error(&error)))?;
        let certificates = stream.get_ref().1.peer_certificates().unwrap_or_default().to_vec();
        let Some(leaf) = certificates.first().cloned() else {
            if !self.allows_anonymous {
                return Err(io::Error::other("peer presented no certificate"));
            }
            self.succeeded.add(1);
            let peer = PeerIdentity {
                identity: Arc::default(),
                host_check: None,
                is_listed_member: false,
            };
            return Ok(Authenticated { stream: Box::new(stream), peer: Some(peer) });
        };
        let identity = Arc::new(identify(&leaf, &current.files));
        if identity.is_member {
            self.limiter.record_member_host(from);
        }
        self.succeeded.add(1);
        let expires = current.keys.trust.expires(&leaf);
        let tracked = Peer::new(certificates, Side::Client, Some(Arc::clone(&identity)), expires);
        let stream = self.shared.track(current, tracked, Box::new(stream));
        let hosts = current.files.bind_names.then(|| CertifiedHosts::new(leaf));
        let host_check =
            hosts.map(|hosts| Box::new(move |host: &str| hosts.contains(host)) as HostCheck);
        let is_listed_member = identity.is_member && !current.files.members.is_empty();
        Ok(Authenticated {
            stream,
            peer: Some(PeerIdentity { identity, host_check, is_listed_member }),
        })
    }

    /// Completes the handshake of a connection from which `first` was already read.
    async fn accept_tls(
        &self,
        stream: Box<dyn Stream>,
        mut first: &[u8],
        from: &str,
        config: Arc<ServerConfig>,
    ) -> io::Result<TlsStream<Box<dyn Stream>>> {
        let mut acceptor = server::Acceptor::default();
        acceptor.read_tls(&mut first)?;
        // Reading the `ClientHello` needs no cryptography, so it happens outside the limiter, where
        // a slow sender cannot delay others.
        let hello = LazyConfigAcceptor::new(acceptor, stream).await?;
        self.limiter.run(from, async { hello.into_stream(config).await }).await
    }
}

impl Acceptor for TlsAcceptor {
    fn describe_policy(&self) -> String {
        let Current { files, keys, .. } = &*self.shared.current();
        let list_or = |names: &[String], default: &str| match names {
            [] => default.to_owned(),
            names => names.join(", "),
        };
        let members = list_or(&files.members, "every certificate of the trusted CAs");
        let admins = list_or(&files.admins, "every member");
        let plain = match files.plain {
            PlainRule::Reject => "",
            PlainRule::Accept => "; PLAINTEXT CONNECTIONS HAVE FULL ACCESS",
        };
        format!("TLS ({}); members: {members}; admins: {admins}{plain}", keys.provider)
    }

    fn handshake<'a>(
        &'a self,
        stream: Box<dyn Stream>,
        from: &'a str,
    ) -> BoxFuture<'a, io::Result<Authenticated>> {
        Box::pin(async move {
            let result = tokio::select! {
                biased;
                result = self.detect_and_accept(stream, from) => result,
                () = self.shared.env.sleep(HANDSHAKE_TIMEOUT) => Err(io::Error::other(format!("TLS handshake timed out after {HANDSHAKE_TIMEOUT:?}"))),
            };
            // A client that disconnects without sending anything is a port probe, not a failure.
            if result.as_ref().is_err_and(|error| error.kind() != io::ErrorKind::UnexpectedEof) {
                self.failed.add(1);
            }
            result
        })
    }

    fn stats(&self) -> TlsStats {
        let mut stats = TlsStats::default();
        stats.handshakes = self.succeeded.get();
        stats.failed_handshakes = self.failed.get();
        stats.plaintext = self.plain.get();
        self.shared.fill_stats(&mut stats);
        stats
    }
}

/// Sends a TLS alert to a plaintext client, and waits for the client to disconnect.
async fn reject_plaintext(mut stream: Box<dyn Stream>) {
    if stream.write_all(&PROTOCOL_VERSION_ALERT).await.is_ok() && stream.shutdown().await.is_ok() {
        // Closing with unread data would reset the connection, and could discard the alert.
        drop(tokio::io::copy(&mut stream.take(MAX_DRAINED_BYTES), &mut tokio::io::sink()).await);
    }
}

/// Enough bytes to recognize other protocols, and fewer than any `ClientHello`.
const SNIFF_BYTES: usize = 16;
/// The first byte of a TLS handshake record.
const TLS_HANDSHAKE: u8 = 0x16;
const BOLT_1: u8 = 1;
const BOLT_2: u8 = 2;
/// A fatal `protocol_version` alert.
const PROTOCOL_VERSION_ALERT: [u8; 7] = [0x15, 3, 3, 0, 2, 2, 70];
/// Maximum bytes to drain from a rejected client.
const MAX_DRAINED_BYTES: u64 = 1 << 20;
/// Maximum time to wait for a rejected client to disconnect.
const REJECT_LINGER: Duration = Duration::from_millis(500);

const HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(5);
