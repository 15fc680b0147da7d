//! The TLS implementation of [`Net`].

use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use jraft_spi::Endpoint;
use jraft_spi::env::{BoxFuture, Env, ready};
use jraft_spi::identity::Identity;
use tokio_rustls::TlsConnector;

use super::acceptor::TlsAcceptor;
use super::describe::{certificate_error, translate_error};
use super::files::{PlaintextPolicy, TlsError, TlsFiles};
use super::names::{CertifiedHosts, check_server_is_member, server_name};
use super::revocable::PeerCredentials;
use super::shared::Shared;
use super::trust::Side;
use crate::io::{Accept, Accepted, Acceptor, Net, Stream};

/// A [`Net`] that wraps another `Net` and adds mutual TLS. Clones share their configuration.
#[derive(Clone)]
pub struct TlsNet {
    net: Arc<dyn Net>,
    shared: Arc<Shared>,
    kind: PortKind,
}

/// What a port serves, which decides whom it accepts.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum PortKind {
    /// The bolt protocol. A client needs a certificate, unless plaintext is accepted.
    Raft,
    /// The status over HTTPS. A client without a certificate gets an identity without roles.
    Status,
    /// Like `Raft`, for any protocol of the application.
    Application,
}

impl std::fmt::Debug for TlsNet {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("TlsNet").finish_non_exhaustive()
    }
}

impl TlsNet {
    /// Loads the certificate files, and starts checking them for changes on a worker thread of
    /// `env`.
    ///
    /// This call blocks on file I/O.
    ///
    /// # Errors
    /// - [`TlsError::File`] if a file is unreadable or invalid, or the private key does not match
    ///   the certificate.
    /// - [`TlsError::InvalidCertificate`] if the certificate fails verification against the CAs.
    /// - [`TlsError::InvalidName`] or [`TlsError::InvalidServerName`] if a name is malformed.
    /// - [`TlsError::UnsupportedCpu`] if the default cryptography provider cannot run on this CPU.
    pub fn new(env: &Env, net: Arc<dyn Net>, files: TlsFiles) -> Result<Self, TlsError> {
        Ok(Self { net, shared: Shared::start(env, files)?, kind: PortKind::Raft })
    }

    /// Returns a clone whose ports are of this kind.
    pub fn for_ports(&self, kind: PortKind) -> Self {
        Self { kind, ..self.clone() }
    }

    /// Replaces the configuration, for both new and open connections.
    ///
    /// An open connection is closed if the new configuration rejects the peer's certificate, or
    /// changes its roles. This call blocks on file I/O.
    ///
    /// # Errors
    /// Returns [`TlsError::File`], [`TlsError::InvalidCertificate`], [`TlsError::InvalidName`] or
    /// [`TlsError::InvalidServerName`] if `files` is invalid, or if peers would reject its
    /// certificate for a [registered host](Self::register_host). The old configuration stays in
    /// use.
    pub fn change(&self, files: TlsFiles) -> Result<(), TlsError> {
        self.shared.change(files)
    }

    /// Returns `true` if [`TlsFiles::members`] is set. If it is not set, any peer with a
    /// certificate from a trusted CA is treated as a group member.
    pub fn lists_members(&self) -> bool {
        !self.shared.active_config().files.members.is_empty()
    }

    /// Returns whether the settings say which certificates are those of members.
    pub fn has_chosen_members(&self) -> bool {
        self.shared.active_config().files.has_chosen_members()
    }

    /// Returns whether the ports also accept plaintext.
    pub fn accepts_plaintext(&self) -> bool {
        self.shared.active_config().files.plain == PlaintextPolicy::Accept
    }

    /// Returns the identity that a server with these settings sees in this process's certificate.
    #[doc(hidden)]
    pub fn own_identity(&self) -> Arc<Identity> {
        Arc::clone(&self.shared.active_config().own_identity)
    }

    /// Returns the public names of the secrets that this process trusts. The first one signs.
    pub fn secret_ids(&self) -> Vec<String> {
        self.shared.active_config().configs.secret_ids.clone()
    }

    /// Returns when the certificate chain of this process expires, in Unix seconds.
    pub fn expiry(&self) -> u64 {
        self.shared.active_config().configs.own_validity.expiry_secs
    }

    /// Returns for how long the certificate that expires at [`expiry`](Self::expiry) was issued.
    #[doc(hidden)]
    pub fn lifetime(&self) -> Duration {
        let secs = self.shared.active_config().configs.own_validity.lifetime_secs;
        Duration::from_secs(secs)
    }

    /// Declares that this process serves a member at `host`. From then on, a new certificate is
    /// rejected if peers would accept the current one for `host`, but not the new one.
    ///
    /// Returns `None` if the current certificate contains the name that clients verify when they
    /// connect to `host`. Otherwise those clients cannot connect, and the missing name is returned.
    pub fn register_host(&self, host: &str) -> Option<String> {
        self.shared.hosts.lock().insert(host.to_owned());
        let current = self.shared.active_config();
        current.configs.missing_name(&current.files, host).map(str::to_owned)
    }
}

impl Net for TlsNet {
    fn connect(&self, to: &Endpoint) -> BoxFuture<'static, io::Result<Box<dyn Stream>>> {
        self.net.connect(to)
    }

    fn addresses(&self, endpoint: &Endpoint) -> BoxFuture<'static, io::Result<Vec<SocketAddr>>> {
        self.net.addresses(endpoint)
    }

    fn client_handshake(
        &self,
        stream: Box<dyn Stream>,
        to: &Endpoint,
    ) -> BoxFuture<'static, io::Result<Box<dyn Stream>>> {
        let current = self.shared.active_config();
        if current.files.connect_plain {
            let peer = PeerCredentials::plaintext(Side::Server);
            // Register the connection, so that a later configuration change can close it.
            return ready(Ok(self.shared.register_revocable(&current, peer, stream)));
        }
        let shared = Arc::clone(&self.shared);
        let to = to.clone();
        let host = current.files.server_name.clone().unwrap_or_else(|| to.host().to_owned());
        Box::pin(async move {
            let name = server_name(&host).ok_or_else(|| {
                io::Error::other(format!("{host:?} is not a valid TLS server name"))
            })?;
            let connector = TlsConnector::from(Arc::clone(&current.configs.client));
            let stream = connector.connect(name.to_owned(), stream).await;
            let stream = stream.map_err(|error| translate_error(io::ErrorKind::Other, &error))?;

            let (_, session) = stream.get_ref();
            let certificates = session.peer_certificates().unwrap_or_default().to_vec();
            let leaf = certificates.first().ok_or(io::ErrorKind::InvalidData)?;
            check_server_is_member(leaf, &current.files).map_err(certificate_error)?;
            // The option `bind_names` requires the certificate to name the host. The handshake does
            // not guarantee that: if the option `server_name` is set, the handshake verifies that
            // name instead of the host.
            if current.files.bind_names && !CertifiedHosts::new(leaf.clone()).contains(to.host()) {
                let reason =
                    format!("`bind_names` is set, and the server has no certificate for {to}");
                return Err(certificate_error(reason));
            }
            let expiry_secs = current.configs.trust_store.earliest_expiry_secs(&certificates);
            // The identity is `None`, because only clients have one.
            let peer = PeerCredentials::new(certificates, Side::Server, None, expiry_secs);
            Ok(shared.register_revocable(&current, peer, Box::new(stream)))
        })
    }

    fn listen(&self, endpoint: &Endpoint) -> BoxFuture<'static, io::Result<Box<dyn Accept>>> {
        let listen_future = self.net.listen(endpoint);
        let acceptor = Arc::new(TlsAcceptor::new(Arc::clone(&self.shared), self.kind));
        Box::pin(async move {
            let socket = listen_future.await?;
            Ok(Box::new(TlsAccept { socket, acceptor }) as Box<dyn Accept>)
        })
    }
}

struct TlsAccept {
    socket: Box<dyn Accept>,
    acceptor: Arc<TlsAcceptor>,
}

impl Accept for TlsAccept {
    fn port(&self) -> i32 {
        self.socket.port()
    }

    fn addresses(&self) -> &[SocketAddr] {
        self.socket.addresses()
    }

    fn connection_limit(&self) -> usize {
        self.socket.connection_limit()
    }

    fn acceptor(&self) -> Option<Arc<dyn Acceptor>> {
        Some(Arc::clone(&self.acceptor) as Arc<dyn Acceptor>)
    }

    fn accept(&mut self) -> BoxFuture<'_, io::Result<Accepted>> {
        self.socket.accept()
    }
}
