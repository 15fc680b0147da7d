//! Which library computes. The features only add: the first one of aws-lc, ring and graviola that is on is taken.

use tokio_rustls::rustls::crypto::CryptoProvider;

use super::files::TlsError;

/// The library, and its name for the log.
///
/// # Errors
/// It cannot run on this processor.
#[cfg(feature = "tls-aws-lc")]
pub(super) fn provider() -> Result<(CryptoProvider, &'static str), TlsError> {
    Ok((tokio_rustls::rustls::crypto::aws_lc_rs::default_provider(), "aws-lc"))
}

/// The library, and its name for the log.
///
/// # Errors
/// It cannot run on this processor.
#[cfg(all(feature = "tls-ring", not(feature = "tls-aws-lc")))]
#[allow(
    deprecated,
    reason = "it has no keys that quantum computers cannot find; whoever asks for it gets it"
)]
pub(super) fn provider() -> Result<(CryptoProvider, &'static str), TlsError> {
    Ok((tokio_rustls::rustls::crypto::ring::default_provider(), "ring"))
}

/// The library, and its name for the log.
///
/// # Errors
/// It cannot run on this processor.
#[cfg(not(any(feature = "tls-ring", feature = "tls-aws-lc")))]
pub(super) fn provider() -> Result<(CryptoProvider, &'static str), TlsError> {
    // Otherwise it panics.
    #[cfg(any(target_arch = "x86_64", target_arch = "aarch64"))]
    if graviola::util::is_cpu_supported() {
        return Ok((rustls_graviola::default_provider(), "graviola"));
    }
    Err(TlsError::UnsupportedCpu)
}
