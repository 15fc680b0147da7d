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
use super::files::PlaintextPolicy;
use super::limiter::HandshakeLimiter;
use super::names::{CertifiedHosts, identify};
use super::net::PortKind;
use super::revocable::PeerCredentials;
use super::shared::{ActiveConfig, Shared};
use super::trust::Side;
use crate::bolt::guess_protocol;
use crate::io::{Acceptor, Authenticated, HostCheck, PeerIdentity, Stream};

/// Authenticates the connections of one port.
pub(super) struct TlsAcceptor {
    shared: Arc<Shared>,
    kind: PortKind,
    limiter: HandshakeLimiter,
    successful_handshakes: Counter,
    failed_handshakes: Counter,
    plaintext_connections: Counter,
}

impl TlsAcceptor {
    pub(super) fn new(shared: Arc<Shared>, kind: PortKind) -> Self {
        Self {
            limiter: HandshakeLimiter::new(shared.env.clone()),
            shared,
            kind,
            successful_handshakes: Counter::default(),
            failed_handshakes: Counter::default(),
            plaintext_connections: Counter::default(),
        }
    }

    /// Detects the protocol from the first bytes, and accepts or rejects the connection.
    async fn detect_and_accept(
        &self,
        mut stream: Box<dyn Stream>,
        client_addr: &str,
    ) -> io::Result<Authenticated> {
        let mut first_bytes = [0; SNIFF_BYTES];
        let len = stream.read(&mut first_bytes).await?;
        let first_bytes = &first_bytes[..len];
        let active_config = self.shared.active_config();
        let is_own_protocol =
            self.kind == PortKind::Application || matches!(first_bytes, [BOLT_V1 | BOLT_V2, ..]);
        match first_bytes {
            [] => Err(io::ErrorKind::UnexpectedEof.into()),
            [TLS_HANDSHAKE, ..] => {
                self.authenticate(stream, first_bytes, client_addr, &active_config).await
            }
            _ if is_own_protocol && active_config.files.plain == PlaintextPolicy::Accept => {
                self.plaintext_connections.add(1);
                let (rest, write_half) = tokio::io::split(stream);
                let reader = io::Cursor::new(first_bytes.to_vec()).chain(rest);
                let stream = Box::new(tokio::io::join(reader, write_half));
                let credentials = PeerCredentials::plaintext(Side::Client);
                Ok(Authenticated {
                    stream: self.shared.register_revocable(&active_config, credentials, stream),
                    peer: None,
                })
            }
            _ => {
                self.shared.env.timeout(REJECT_LINGER, reject_plaintext(stream)).await;
                let protocol = match first_bytes[0] {
                    BOLT_V1 | BOLT_V2 => "a plaintext Bolt RPC request".to_owned(),
                    _ => guess_protocol(first_bytes),
                };
                Err(io::Error::other(format!("this port requires TLS, but received {protocol}")))
            }
        }
    }

    /// Completes the TLS handshake and derives the client's identity from its certificate.
    async fn authenticate(
        &self,
        stream: Box<dyn Stream>,
        first_bytes: &[u8],
        client_addr: &str,
        active_config: &Arc<ActiveConfig>,
    ) -> io::Result<Authenticated> {
        let configs = &active_config.configs;
        let config = if self.kind == PortKind::Status {
            &configs.optional_client_auth_server
        } else {
            &configs.server
        };
        let stream = self.accept_tls(stream, first_bytes, client_addr, Arc::clone(config)).await;
        let mut stream = stream.map_err(|error| io::Error::other(describe_error(&error)))?;
        let (_, session) = stream.get_ref();
        let certificates = session.peer_certificates().unwrap_or_default().to_vec();
        let Some(leaf) = certificates.first().cloned() else {
            if self.kind != PortKind::Status {
                return Err(io::Error::other("peer presented no certificate"));
            }
            self.successful_handshakes.add(1);
            let peer = PeerIdentity {
                identity: Arc::default(),
                host_check: None,
                is_listed_member: false,
            };
            return Ok(Authenticated { stream: Box::new(stream), peer: Some(peer) });
        };

        let identity = Arc::new(identify(&leaf, &active_config.files));
        if identity.is_member {
            // Give later handshakes from this host priority over those from unknown hosts.
            self.limiter.record_member_host(client_addr);
        } else {
            let (_, session) = stream.get_mut();
            session.set_buffer_limit(Some(GUEST_SEND_BUFFER_BYTES));
        }
        self.successful_handshakes.add(1);
        let expiry_secs = active_config.configs.trust_store.earliest_expiry_secs(&certificates);
        let credentials = PeerCredentials::new(
            certificates,
            Side::Client,
            Some(Arc::clone(&identity)),
            expiry_secs,
        );
        let stream = self.shared.register_revocable(active_config, credentials, Box::new(stream));

        // If `bind_names` is set, the host in a member's peer ID must appear in its certificate.
        let hosts = active_config.files.bind_names.then(|| CertifiedHosts::new(leaf));
        let host_check =
            hosts.map(|hosts| Box::new(move |host: &str| hosts.contains(host)) as HostCheck);
        // If no list of member names is configured, every client with a valid certificate is a
        // member, but not a *listed* member. Only listed members are exempt from `max_connections`.
        let is_listed_member = identity.is_member && !active_config.files.members.is_empty();
        Ok(Authenticated {
            stream,
            peer: Some(PeerIdentity { identity, host_check, is_listed_member }),
        })
    }

    /// Completes the handshake of a connection from which `first_bytes` were already read.
    async fn accept_tls(
        &self,
        stream: Box<dyn Stream>,
        mut first_bytes: &[u8],
        client_addr: &str,
        config: Arc<ServerConfig>,
    ) -> io::Result<TlsStream<Box<dyn Stream>>> {
        let mut acceptor = server::Acceptor::default();
        acceptor.read_tls(&mut first_bytes)?;
        // Reading the `ClientHello` needs no cryptography. Read it before entering the handshake
        // limiter, because a slow client would otherwise delay other handshakes.
        let hello = LazyConfigAcceptor::new(acceptor, stream).await?;
        self.limiter.run(client_addr, async { hello.into_stream(config).await }).await
    }
}

impl Acceptor for TlsAcceptor {
    fn describe_policy(&self) -> String {
        let ActiveConfig { files, configs, .. } = &*self.shared.active_config();
        let join_or_default = |names: &[String], default: &str| match names {
            [] => default.to_owned(),
            names => names.join(", "),
        };
        let members = join_or_default(&files.members, "every certificate signed by a trusted CA");
        let admins = join_or_default(&files.admins, "every member");
        let monitors = join_or_default(&files.monitors, "none");
        let backup_jobs = join_or_default(&files.backup_jobs, "none");
        let plain = match files.plain {
            PlaintextPolicy::Reject => "",
            PlaintextPolicy::Accept => "; PLAINTEXT CONNECTIONS HAVE FULL ACCESS",
        };
        format!(
            "TLS ({}); members: {members}; admins: {admins}; monitors: {monitors}; backup jobs: \
             {backup_jobs}{plain}",
            configs.provider_name
        )
    }

    fn handshake<'a>(
        &'a self,
        stream: Box<dyn Stream>,
        client_addr: &'a str,
    ) -> BoxFuture<'a, io::Result<Authenticated>> {
        Box::pin(async move {
            let result = tokio::select! {
                biased;
                result = self.detect_and_accept(stream, client_addr) => result,
                () = self.shared.env.sleep(HANDSHAKE_TIMEOUT) => {
                    let message = format!("TLS handshake timed out after {HANDSHAKE_TIMEOUT:?}");
                    Err(io::Error::other(message))
                }
            };
            // A client that disconnects without sending anything only checked whether the port is
            // open. Do not count that as a failed handshake.
            if result.as_ref().is_err_and(|error| error.kind() != io::ErrorKind::UnexpectedEof) {
                self.failed_handshakes.add(1);
            }
            result
        })
    }

    fn stats(&self) -> TlsStats {
        let mut stats = TlsStats::default();
        stats.handshakes = self.successful_handshakes.get();
        stats.failed_handshakes = self.failed_handshakes.get();
        stats.plaintext = self.plaintext_connections.get();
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

/// The number of bytes to read for protocol detection. Enough to recognize other protocols, and
/// fewer than in any `ClientHello`.
const SNIFF_BYTES: usize = 16;
/// The first byte of a TLS handshake record.
const TLS_HANDSHAKE: u8 = 0x16;
/// The first byte of a frame in version 1 of Bolt, SOFAJRaft's RPC protocol.
const BOLT_V1: u8 = 1;
/// The first byte of a frame in version 2 of Bolt.
const BOLT_V2: u8 = 2;
/// A fatal `protocol_version` alert.
const PROTOCOL_VERSION_ALERT: [u8; 7] = [0x15, 3, 3, 0, 2, 2, 70];
/// The encrypted bytes that wait for a client that is not a member. The port's memory budget does
/// not see them.
const GUEST_SEND_BUFFER_BYTES: usize = 16 << 10;
/// Maximum bytes to drain from a rejected client.
const MAX_DRAINED_BYTES: u64 = 1 << 20;
/// Maximum time to wait for a rejected client to disconnect.
const REJECT_LINGER: Duration = Duration::from_millis(500);

const HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(5);
