//! The side of TLS that is connected to: who comes in, and how long that may take.

use std::io;
use std::sync::Arc;
use std::time::Duration;

use jraft_spi::env::BoxFuture;
use jraft_spi::metrics::Counter;
use jraft_spi::stats::TlsStats;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio_rustls::LazyConfigAcceptor;
use tokio_rustls::rustls::server::{Acceptor, ServerConfig};
use tokio_rustls::server::TlsStream;

use super::explain::explain;
use super::files::PlainRule;
use super::gate::Gate;
use super::link::Peer;
use super::names::{Hosts, identify};
use super::shared::{Current, Shared};
use super::trust::Side;
use crate::bolt::looks_like;
use crate::io::{Badge, CheckHost, Door, Guest, Stream};

/// The door of one port.
pub(super) struct TlsDoor {
    shared: Arc<Shared>,
    /// Clients may have no certificate.
    greets_all: bool,
    gate: Gate,
    done: Counter,
    failed: Counter,
    plain: Counter,
}

impl TlsDoor {
    pub(super) fn new(shared: Arc<Shared>, greets_all: bool) -> Self {
        Self {
            gate: Gate::new(shared.env.clone()),
            shared,
            greets_all,
            done: Counter::default(),
            failed: Counter::default(),
            plain: Counter::default(),
        }
    }

    async fn welcome(&self, mut stream: Box<dyn Stream>, from: &str) -> io::Result<Guest> {
        let mut first = [0; FIRST_BYTES];
        let len = stream.read(&mut first).await?;
        let first = &first[..len];
        let current = self.shared.current();
        match first {
            [] => Err(io::ErrorKind::UnexpectedEof.into()),
            [TLS, ..] => self.shake(stream, first, from, &current).await,
            [BOLT_1 | BOLT_2, ..] if current.files.plain == PlainRule::Accept => {
                self.plain.add(1);
                let (rest, write_half) = tokio::io::split(stream);
                let all = io::Cursor::new(first.to_vec()).chain(rest);
                let stream = Box::new(tokio::io::join(all, write_half));
                let peer = Peer::new(Vec::new(), Side::Client, None, u64::MAX);
                Ok(Guest { stream: self.shared.watch(&current, peer, stream), badge: None })
            }
            _ => {
                tokio::select! {
                    biased;
                    () = say_no(stream) => {}
                    () = self.shared.env.sleep(GOODBYE) => {}
                }
                let what = match first[0] {
                    BOLT_1 | BOLT_2 => "bolt without TLS".to_owned(),
                    _ => looks_like(first),
                };
                Err(io::Error::other(format!(
                    "it speaks {what}, and this port takes nothing but TLS"
                )))
            }
        }
    }

    async fn shake(
        &self,
        stream: Box<dyn Stream>,
        first: &[u8],
        from: &str,
        current: &Arc<Current>,
    ) -> io::Result<Guest> {
        let keys = &current.keys;
        let config = if self.greets_all { &keys.open_server } else { &keys.server };
        let stream = self.handshake(stream, first, from, Arc::clone(config)).await;
        let stream = stream.map_err(|error| io::Error::other(explain(&error)))?;
        let certificates = stream.get_ref().1.peer_certificates().unwrap_or_default().to_vec();
        let Some(own) = certificates.first().cloned() else {
            if !self.greets_all {
                return Err(io::Error::other("the other side shows no certificate"));
            }
            self.done.add(1);
            let badge =
                Badge { identity: Arc::default(), speaks_for: None, is_listed_member: false };
            return Ok(Guest { stream: Box::new(stream), badge: Some(badge) });
        };
        let identity = Arc::new(identify(&own, &current.files));
        if identity.is_member {
            self.gate.remember(from);
        }
        self.done.add(1);
        let expires = current.keys.trust.expires(&own);
        let peer = Peer::new(certificates, Side::Client, Some(Arc::clone(&identity)), expires);
        let stream = self.shared.watch(current, peer, Box::new(stream));
        let hosts = current.files.bind_names.then(|| Hosts::new(own));
        let speaks_for =
            hosts.map(|hosts| Box::new(move |host: &str| hosts.contain(host)) as CheckHost);
        let is_listed_member = identity.is_member && !current.files.members.is_empty();
        Ok(Guest { stream, badge: Some(Badge { identity, speaks_for, is_listed_member }) })
    }

    /// Completes the handshake of a connection from which `first` was already read.
    async fn handshake(
        &self,
        stream: Box<dyn Stream>,
        mut first: &[u8],
        from: &str,
        config: Arc<ServerConfig>,
    ) -> io::Result<TlsStream<Box<dyn Stream>>> {
        let mut acceptor = Acceptor::default();
        acceptor.read_tls(&mut first)?;
        // Reading the `ClientHello` needs no cryptography, so a slow sender stays out of the gate.
        let hello = LazyConfigAcceptor::new(acceptor, stream).await?;
        self.gate.pass(from, async { hello.into_stream(config).await }).await
    }
}

impl Door for TlsDoor {
    fn rules(&self) -> String {
        let Current { files, keys, .. } = &*self.shared.current();
        let who = |names: &[String], others: &str| match names {
            [] => others.to_owned(),
            names => names.join(", "),
        };
        let members = who(&files.members, "every certificate of the authorities");
        let admins = who(&files.admins, "every member");
        let plain = match files.plain {
            PlainRule::Refuse => "",
            PlainRule::Accept => ". WITHOUT TLS, EVERYBODY MAY DO EVERYTHING",
        };
        format!("TLS by {}; members: {members}; admins: {admins}{plain}", keys.provider)
    }

    fn greet<'a>(
        &'a self,
        stream: Box<dyn Stream>,
        from: &'a str,
    ) -> BoxFuture<'a, io::Result<Guest>> {
        Box::pin(async move {
            let greeted = tokio::select! {
                biased;
                greeted = self.welcome(stream, from) => greeted,
                () = self.shared.env.sleep(PATIENCE) => Err(io::Error::other(format!("no TLS handshake within {PATIENCE:?}"))),
            };
            // Who leaves without a word has only looked whether somebody listens.
            if greeted.as_ref().is_err_and(|error| error.kind() != io::ErrorKind::UnexpectedEof) {
                self.failed.add(1);
            }
            greeted
        })
    }

    fn traffic(&self) -> TlsStats {
        let mut traffic = TlsStats::default();
        traffic.handshakes = self.done.get();
        traffic.failed_handshakes = self.failed.get();
        traffic.plaintext = self.plain.get();
        self.shared.add_to(&mut traffic);
        traffic
    }
}

/// Says no to a client without TLS, in the words of TLS, and waits until it has heard that.
async fn say_no(mut stream: Box<dyn Stream>) {
    if stream.write_all(&NO_TLS).await.is_ok() && stream.shutdown().await.is_ok() {
        // Closed with unread bytes, the connection would take the answer with it.
        drop(tokio::io::copy(&mut stream.take(MOST_IGNORED), &mut tokio::io::sink()).await);
    }
}

/// Enough to recognize other protocols, and less than any greeting of TLS.
const FIRST_BYTES: usize = 16;
/// The first byte of a handshake.
const TLS: u8 = 0x16;
const BOLT_1: u8 = 1;
const BOLT_2: u8 = 2;
/// A fatal alert: `protocol_version`.
const NO_TLS: [u8; 7] = [0x15, 3, 3, 0, 2, 2, 70];
/// What a client may still send after that, and how long.
const MOST_IGNORED: u64 = 1 << 20;
const GOODBYE: Duration = Duration::from_millis(500);

/// How long a handshake may take.
const PATIENCE: Duration = Duration::from_secs(5);
