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
    let chain_pem = read_pem(certificate, "certificate", "x509")?;
    let key_pem = read_pem(key, "private key", "pkey")?;
    if key_pem.contains("ENCRYPTED PRIVATE KEY-") || key_pem.contains("Proc-Type: 4,ENCRYPTED") {
        let key = key.display();
        return Err(format!("{key} is encrypted: decrypt it with `openssl pkey -in {key}`").into());
    }
    build_acceptor(chain_pem.as_bytes(), key_pem.as_bytes()).map_err(|error| {
        let certificate = certificate.display();
        let key = key.display();
        format!("{certificate} is no certificate with the key {key}: {error}").into()
    })
}

/// Reads a file that must have a section of `kind`, which the OpenSSL command `converter` handles.
fn read_pem(path: &Path, kind: &str, converter: &str) -> Result<String> {
    let bytes = fs_err::read(path)?;
    let (text, ..) = encoding_rs::UTF_8.decode(&bytes);
    if !text.contains(&format!("{}-----", kind.to_uppercase())) {
        let path = path.display();
        return Err(format!(
            "{path} has no {kind} in PEM. Convert DER with `openssl {converter} -inform DER -in \
             {path}`, and PKCS#12 with `openssl pkcs12 -noenc -in {path}`"
        )
        .into());
    }
    // The parser skips a section that is indented, or that follows the byte order mark or the
    // unterminated last line of a concatenated file.
    let text = text.replace('\u{feff}', "").replace("-----BEGIN", "\n-----BEGIN");
    Ok(text.lines().flat_map(|line| [line.trim(), "\n"]).collect())
}

fn build_acceptor(chain_pem: &[u8], key_pem: &[u8]) -> Result<TlsAcceptor> {
    let chain = CertificateDer::pem_slice_iter(chain_pem).collect::<std::result::Result<_, _>>()?;
    let config = ServerConfig::builder_with_provider(rustls_graviola::default_provider().into())
        .with_safe_default_protocol_versions()?
        .with_no_client_auth()
        .with_single_cert(chain, PrivateKeyDer::from_pem_slice(key_pem)?)?;
    Ok(Arc::new(config).into())
}
