//! TLS for clients.

use std::path::PathBuf;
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
    /// The certificate and the key.
    files: [PathBuf; 2],
    acceptor: Mutex<TlsAcceptor>,
    loaded_at: Mutex<Instant>,
}

impl Tls {
    /// Reads a certificate chain and its key, both in PEM.
    ///
    /// # Errors
    /// Fails if a file is invalid, or if they do not match.
    pub fn open(certificate: PathBuf, key: PathBuf) -> Result<Self> {
        let files = [certificate, key];
        Ok(Self { acceptor: load(&files)?.into(), files, loaded_at: Instant::now().into() })
    }

    pub(super) fn acceptor(&self, log: &Logger) -> TlsAcceptor {
        if self.loaded_at.lock().elapsed() >= RELOAD_INTERVAL {
            *self.loaded_at.lock() = Instant::now();
            match tokio::task::block_in_place(|| load(&self.files)) {
                Ok(acceptor) => *self.acceptor.lock() = acceptor,
                Err(error) => warn!(log, "keeping the previous certificate for clients: {error}"),
            }
        }
        self.acceptor.lock().clone()
    }
}

fn load([certificate, key]: &[PathBuf; 2]) -> Result<TlsAcceptor> {
    if !graviola::util::is_cpu_supported() {
        return Err("this CPU lacks the instructions for TLS".into());
    }
    let (chain_pem, key_pem) = (fs_err::read(certificate)?, fs_err::read(key)?);
    let build = || {
        let chain =
            CertificateDer::pem_slice_iter(&chain_pem).collect::<std::result::Result<_, _>>()?;
        let config =
            ServerConfig::builder_with_provider(rustls_graviola::default_provider().into())
                .with_safe_default_protocol_versions()?
                .with_no_client_auth()
                .with_single_cert(chain, PrivateKeyDer::from_pem_slice(&key_pem)?)?;
        Result::Ok(Arc::new(config).into())
    };
    let (certificate, key) = (certificate.display(), key.display());
    build().map_err(|it| format!("{certificate} is no certificate with the key {key}: {it}").into())
}
