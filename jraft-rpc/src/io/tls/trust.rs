//! Certificate verification against the trusted CAs.

use std::sync::Arc;
use std::time::{Duration, SystemTime};

use jraft_spi::env::Clock;
use tokio_rustls::rustls::client::{
    WebPkiServerVerifier, verify_server_cert_signed_by_trust_anchor,
};
use tokio_rustls::rustls::crypto::{CryptoProvider, WebPkiSupportedAlgorithms};
use tokio_rustls::rustls::pki_types::{CertificateDer, UnixTime};
use tokio_rustls::rustls::server::danger::ClientCertVerifier;
use tokio_rustls::rustls::server::{ParsedCertificate, WebPkiClientVerifier};
use tokio_rustls::rustls::{CertificateError, Error, RootCertStore};

use super::describe::describe_certificate_error;

/// The peer's role in the TLS handshake.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Side {
    Client,
    Server,
}

/// When a certificate expires, and for how long it was issued.
#[derive(Clone, Copy, Debug)]
pub(super) struct Validity {
    /// Seconds since the Unix epoch.
    pub(super) expiry_secs: u64,
    pub(super) lifetime_secs: u64,
}

/// The trusted CAs, and verifiers that use them.
pub(super) struct TrustStore {
    roots: Arc<RootCertStore>,
    algorithms: WebPkiSupportedAlgorithms,
    pub(super) client_verifier: Arc<dyn ClientCertVerifier>,
    /// Like `client_verifier`, but also accepts a client without a certificate.
    pub(super) optional_client_verifier: Arc<dyn ClientCertVerifier>,
    pub(super) server_verifier: Arc<WebPkiServerVerifier>,
}

impl TrustStore {
    pub(super) fn new(
        ca_certs: &[CertificateDer<'static>],
        provider: &Arc<CryptoProvider>,
    ) -> Result<Self, String> {
        let mut roots = RootCertStore::empty();
        for ca_cert in ca_certs {
            roots.add(ca_cert.clone()).map_err(|error| error.to_string())?;
        }
        let roots = Arc::new(roots);
        let client_verifier =
            WebPkiClientVerifier::builder_with_provider(Arc::clone(&roots), Arc::clone(provider));
        let server_verifier =
            WebPkiServerVerifier::builder_with_provider(Arc::clone(&roots), Arc::clone(provider));
        Ok(Self {
            roots,
            algorithms: provider.signature_verification_algorithms,
            optional_client_verifier: client_verifier
                .clone()
                .allow_unauthenticated()
                .build()
                .map_err(|error| error.to_string())?,
            client_verifier: client_verifier.build().map_err(|error| error.to_string())?,
            server_verifier: server_verifier.build().map_err(|error| error.to_string())?,
        })
    }

    /// Verifies a certificate chain at the current time. The error is a phrase such as "has
    /// expired", which the caller appends to the word "certificate".
    pub(super) fn check_chain(
        &self,
        chain: &[CertificateDer<'_>],
        side: Side,
        clock: &dyn Clock,
    ) -> Result<(), String> {
        self.verify(chain, side, unix_time(clock)).map_err(|error| match error {
            Error::InvalidCertificate(error) => describe_certificate_error(&error),
            error => format!("is invalid: {error}"),
        })
    }

    fn verify(
        &self,
        chain: &[CertificateDer<'_>],
        side: Side,
        time: UnixTime,
    ) -> Result<(), Error> {
        let (leaf, intermediates) = chain.split_first().ok_or(Error::NoCertificatesPresented)?;
        match side {
            Side::Client => {
                self.client_verifier.verify_client_cert(leaf, intermediates, time).map(drop)
            }
            Side::Server => verify_server_cert_signed_by_trust_anchor(
                &ParsedCertificate::try_from(leaf)?,
                &self.roots,
                intermediates,
                time,
                self.algorithms.all,
            ),
        }
    }

    /// Returns the earliest expiry of `certificates`, in seconds since the Unix epoch. A chain is
    /// valid only until then, even if its leaf expires later.
    pub(super) fn earliest_expiry_secs(&self, certificates: &[CertificateDer<'_>]) -> u64 {
        certificates
            .iter()
            .map(|certificate| self.expiry_secs(certificate))
            .min()
            .unwrap_or(u64::MAX)
    }

    /// Returns the validity of the certificate that expires first.
    pub(super) fn first_to_expire(&self, certificates: &[CertificateDer<'_>]) -> Validity {
        let expiry_secs = self.earliest_expiry_secs(certificates);
        let first =
            certificates.iter().find(|certificate| self.expiry_secs(certificate) == expiry_secs);
        let start_secs = first.map_or(0, |certificate| self.start_secs(certificate));
        Validity { expiry_secs, lifetime_secs: expiry_secs.saturating_sub(start_secs) }
    }

    /// Returns when a certificate becomes valid. It provokes an error like [`Self::expiry_secs`].
    fn start_secs(&self, certificate: &CertificateDer<'_>) -> u64 {
        let time = UnixTime::since_unix_epoch(Duration::ZERO);
        match self.verify(std::slice::from_ref(certificate), Side::Client, time) {
            Err(Error::InvalidCertificate(CertificateError::NotValidYetContext {
                not_before,
                ..
            })) => not_before.as_secs(),
            _ => 0,
        }
    }

    /// Returns the expiry of a certificate, in seconds since the Unix epoch.
    ///
    /// webpki exposes the expiry only in the error for an expired certificate. This function
    /// provokes that error by verifying the certificate at the latest representable time.
    fn expiry_secs(&self, certificate: &CertificateDer<'_>) -> u64 {
        let time = UnixTime::since_unix_epoch(Duration::from_secs(u64::MAX));
        match self.verify(std::slice::from_ref(certificate), Side::Client, time) {
            Err(Error::InvalidCertificate(CertificateError::ExpiredContext {
                not_after, ..
            })) => not_after.as_secs(),
            _ => u64::MAX,
        }
    }
}

/// Returns the wall clock time in rustls's format.
pub(super) fn unix_time(clock: &dyn Clock) -> UnixTime {
    let since_epoch = clock.wall().duration_since(SystemTime::UNIX_EPOCH).unwrap_or_default();
    UnixTime::since_unix_epoch(since_epoch)
}
