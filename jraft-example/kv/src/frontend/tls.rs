//! TLS for clients.

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::{Duration, Instant};

use parking_lot::Mutex;
use slog::{Logger, warn};
use tokio_rustls::TlsAcceptor;
use tokio_rustls::rustls::ServerConfig;
use tokio_rustls::rustls::pki_types::pem::PemObject;
use tokio_rustls::rustls::pki_types::{CertificateDer, PrivateKeyDer};

use crate::Result;

const RELOAD_INTERVAL: Duration = Duration::from_secs(5);

/// The certificate of the port for clients. It follows changes of its files.
pub struct Tls {
    certificate: PathBuf,
    key: PathBuf,
    acceptor: Mutex<TlsAcceptor>,
    loaded_at: Mutex<Instant>,
}

impl Tls {
    /// Reads a certificate chain and its key, both in PEM.
    ///
    /// # Errors
    /// Fails if a file is invalid, or if they do not match.
    pub fn open(certificate: PathBuf, key: PathBuf) -> Result<Self> {
        let acceptor = Mutex::new(load(&certificate, &key)?);
        Ok(Self { certificate, key, acceptor, loaded_at: Mutex::new(Instant::now()) })
    }

    pub(super) fn acceptor(&self, log: &Logger) -> TlsAcceptor {
        if self.loaded_at.lock().elapsed() >= RELOAD_INTERVAL {
            *self.loaded_at.lock() = Instant::now();
            match tokio::task::block_in_place(|| load(&self.certificate, &self.key)) {
                Ok(acceptor) => *self.acceptor.lock() = acceptor,
                Err(error) => warn!(log, "keeping the previous certificate for clients: {error}"),
            }
        }
        self.acceptor.lock().clone()
    }
}

fn load(certificate: &Path, key: &Path) -> Result<TlsAcceptor> {
    if !graviola::util::is_cpu_supported() {
        return Err("this CPU lacks the instructions for TLS".into());
    }
    let chain_pem = fs_err::read(certificate)?;
    let key_pem = fs_err::read(key)?;
    build_acceptor(&chain_pem, &key_pem).map_err(|error| {
        let certificate = certificate.display();
        let key = key.display();
        format!("{certificate} is no certificate with the key {key}: {error}").into()
    })
}

fn build_acceptor(chain_pem: &[u8], key_pem: &[u8]) -> Result<TlsAcceptor> {
    let chain = CertificateDer::pem_slice_iter(chain_pem).collect::<std::result::Result<_, _>>()?;
    let config = ServerConfig::builder_with_provider(rustls_graviola::default_provider().into())
        .with_safe_default_protocol_versions()?
        .with_no_client_auth()
        .with_single_cert(chain, PrivateKeyDer::from_pem_slice(key_pem)?)?;
    Ok(Arc::new(config).into())
}
