//! Selects the cryptography provider. If the Cargo features enable several, the order of preference
//! is aws-lc, ring, graviola.

use tokio_rustls::rustls::crypto::CryptoProvider;

use super::files::TlsError;

/// Returns the provider and its name.
#[cfg(feature = "tls-aws-lc")]
pub(super) fn provider() -> Result<(CryptoProvider, &'static str), TlsError> {
    Ok((tokio_rustls::rustls::crypto::aws_lc_rs::default_provider(), "aws-lc"))
}

/// Returns the provider and its name.
#[cfg(all(feature = "tls-ring", not(feature = "tls-aws-lc")))]
#[allow(deprecated, reason = "ring has no post-quantum key exchange, but was selected explicitly")]
pub(super) fn provider() -> Result<(CryptoProvider, &'static str), TlsError> {
    Ok((tokio_rustls::rustls::crypto::ring::default_provider(), "ring"))
}

/// Returns the provider and its name, or an error if it does not support this CPU.
#[cfg(not(any(feature = "tls-ring", feature = "tls-aws-lc")))]
pub(super) fn provider() -> Result<(CryptoProvider, &'static str), TlsError> {
    // Check the CPU first, because graviola panics on an unsupported one.
    #[cfg(any(target_arch = "x86_64", target_arch = "aarch64"))]
    if graviola::util::is_cpu_supported() {
        return Ok((rustls_graviola::default_provider(), "graviola"));
    }
    Err(TlsError::UnsupportedCpu)
}

/// Makes the provider that of the process, for a program's other users of rustls.
///
/// # Errors
/// Returns [`TlsError::UnsupportedCpu`] if the provider cannot run on this CPU.
pub fn install_tls_provider() -> Result<(), TlsError> {
    // This fails only if the process has one already.
    drop(provider()?.0.install_default());
    Ok(())
}
