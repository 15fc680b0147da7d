//! Builds and validates the rustls configurations.

use std::fmt;
use std::sync::Arc;

use jraft_spi::env::{Clock, Env};
use tokio_rustls::rustls::client::Resumption;
use tokio_rustls::rustls::crypto::CryptoProvider;
use tokio_rustls::rustls::pki_types::{CertificateDer, PrivateKeyDer, UnixTime};
use tokio_rustls::rustls::server::NoServerSessionStorage;
use tokio_rustls::rustls::server::danger::ClientCertVerifier;
use tokio_rustls::rustls::time_provider::TimeProvider;
use tokio_rustls::rustls::{ClientConfig, Error, InconsistentKeys, ServerConfig};

use super::files::{TlsError, TlsFiles};
use super::names::{CertifiedHosts, identify};
use super::pem::{PemFiles, parse_certificates, parse_private_key};
use super::provider::provider;
use super::secret::Secrets;
use super::trust::{Side, TrustStore, Validity, unix_time};

/// The rustls configurations for one version of the certificate files.
pub(super) struct TlsConfigs {
    pub(super) client: Arc<ClientConfig>,
    pub(super) server: Arc<ServerConfig>,
    /// The server configuration for ports that also accept clients without a certificate.
    pub(super) optional_client_auth_server: Arc<ServerConfig>,
    pub(super) trust_store: TrustStore,
    /// The certificate of this process, followed by its intermediates. Never empty.
    pub(super) own_chain: Vec<CertificateDer<'static>>,
    /// The name of the cryptography provider.
    pub(super) provider_name: &'static str,
    /// The validity of the certificate in `own_chain` that expires first.
    pub(super) own_validity: Validity,
    /// The validity of the trusted CA that expires first.
    pub(super) ca_validity: Validity,
    pub(super) secret_ids: Vec<String>,
}

impl TlsConfigs {
    pub(super) fn new(files: &TlsFiles, text: &PemFiles, env: &Env) -> Result<Self, TlsError> {
        if !files.is_secret {
            return Self::from_pem(files, text, env);
        }
        let secrets = Secrets::parse(&text.key, &files.key)?;
        let own = secrets.member_certificate(&files.host_names)?;
        let ca_certs = secrets.trusted_certificates();
        let pem = PemFiles { certificate: own.clone(), key: own, ca_certs };
        Ok(Self { secret_ids: secrets.ids(), ..Self::from_pem(files, &pem, env)? })
    }

    /// Parses the files, and checks that the certificate, key and CAs are consistent.
    fn from_pem(files: &TlsFiles, pem: &PemFiles, env: &Env) -> Result<Self, TlsError> {
        let (provider, provider_name) = provider()?;
        let provider = Arc::new(provider);
        let chain = parse_certificates(&pem.certificate)
            .map_err(|error| TlsError::file(&files.certificate, error))?;
        let ca_certs = parse_certificates(&pem.ca_certs)
            .map_err(|error| TlsError::file(&files.ca_certs, error))?;
        let trust_store = TrustStore::new(&ca_certs, &provider)
            .map_err(|error| TlsError::file(&files.ca_certs, error))?;
        // Verify this process's own certificate in the same way that a server verifies a client's.
        trust_store.check_chain(&chain, Side::Client, &*env.clock).map_err(|reason| {
            let path = files.certificate.clone();
            let ca_path = files.ca_certs.clone();
            TlsError::InvalidCertificate { path, ca_path, reason }
        })?;
        let key = parse_private_key(&pem.key).map_err(|error| TlsError::file(&files.key, error))?;

        let providers = Providers {
            crypto: provider,
            time: Arc::new(WallClockProvider(Arc::clone(&env.clock))),
        };
        let to_error = |error| key_error(files, error);
        let client = client_config(&chain, &key, &trust_store, &providers).map_err(to_error)?;
        let server = server_config(&chain, &key, &trust_store.client_verifier, &providers)
            .map_err(to_error)?;
        let optional_client_auth_server =
            server_config(&chain, &key, &trust_store.optional_client_verifier, &providers)
                .map_err(to_error)?;
        Ok(Self {
            client: Arc::new(client),
            server: Arc::new(server),
            optional_client_auth_server: Arc::new(optional_client_auth_server),
            provider_name,
            own_validity: trust_store.first_to_expire(&chain),
            ca_validity: trust_store.first_to_expire(&ca_certs),
            own_chain: chain,
            secret_ids: Vec::new(),
            trust_store,
        })
    }

    /// Returns the name that clients verify when they connect to `host`, if the certificate of this
    /// process lacks that name.
    pub(super) fn missing_name<'a>(&self, files: &'a TlsFiles, host: &'a str) -> Option<&'a str> {
        let hosts = CertifiedHosts::new(self.own_chain[0].clone());
        let mut names = [files.server_name.as_deref().unwrap_or(host)]
            .into_iter()
            .chain(files.bind_names.then_some(host));
        names.find(|name| !hosts.contains(name))
    }

    /// Returns the reasons for which a peer with the settings `files` would reject this process as
    /// the member at `host`. Each reason is a phrase that follows the word "certificate".
    pub(super) fn serving_problems(&self, files: &TlsFiles, host: &str, env: &Env) -> Vec<String> {
        let is_member = identify(&self.own_chain[0], files).is_member;
        let problems = [
            self.trust_store.check_chain(&self.own_chain, Side::Server, &*env.clock).err(),
            self.missing_name(files, host).map(|name| format!("has no subjectAltName {name}")),
            (!is_member).then(|| "is not listed in `members`".to_owned()),
        ];
        problems.into_iter().flatten().collect()
    }
}

/// Converts an error from building a configuration, which is where rustls checks the private key.
fn key_error(files: &TlsFiles, error: Error) -> TlsError {
    match error {
        Error::InconsistentKeys(InconsistentKeys::KeyMismatch) => {
            let certificate = files.certificate.display();
            let reason = format!("key does not match the certificate in {certificate}");
            TlsError::file(&files.key, reason)
        }
        error => TlsError::file(&files.key, error),
    }
}

/// The cryptography and the clock that rustls uses.
struct Providers {
    crypto: Arc<CryptoProvider>,
    time: Arc<dyn TimeProvider>,
}

fn client_config(
    chain: &[CertificateDer<'static>],
    key: &PrivateKeyDer<'static>,
    trust_store: &TrustStore,
    Providers { crypto, time }: &Providers,
) -> Result<ClientConfig, Error> {
    let mut client = ClientConfig::builder_with_details(Arc::clone(crypto), Arc::clone(time))
        .with_safe_default_protocol_versions()?
        .with_webpki_verifier(Arc::clone(&trust_store.server_verifier))
        .with_client_auth_cert(chain.to_vec(), key.clone_key())?;
    // Disable resumption: a resumed session skips certificate verification, so a peer whose
    // certificate was revoked could reconnect.
    client.resumption = Resumption::disabled();
    Ok(client)
}

fn server_config(
    chain: &[CertificateDer<'static>],
    key: &PrivateKeyDer<'static>,
    client_verifier: &Arc<dyn ClientCertVerifier>,
    Providers { crypto, time }: &Providers,
) -> Result<ServerConfig, Error> {
    let mut server = ServerConfig::builder_with_details(Arc::clone(crypto), Arc::clone(time))
        .with_safe_default_protocol_versions()?
        .with_client_cert_verifier(Arc::clone(client_verifier))
        .with_single_cert(chain.to_vec(), key.clone_key())?;
    server.session_storage = Arc::new(NoServerSessionStorage {});
    server.send_tls13_tickets = 0;
    Ok(server)
}

/// Provides rustls with the wall clock of the [`Env`].
struct WallClockProvider(Arc<dyn Clock>);

impl TimeProvider for WallClockProvider {
    fn current_time(&self) -> Option<UnixTime> {
        Some(unix_time(&*self.0))
    }
}

impl fmt::Debug for WallClockProvider {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("WallClockProvider")
    }
}
