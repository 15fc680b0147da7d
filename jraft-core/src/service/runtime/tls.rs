//! The TLS settings of a runtime.

use std::path::PathBuf;
#[cfg(feature = "http")]
use std::sync::Arc;
use std::sync::atomic::Ordering;

#[cfg(feature = "http")]
use jraft_rpc::Net;
use jraft_rpc::internal::TlsNet;
pub use jraft_rpc::{PlaintextPolicy, TlsFiles};

use super::exposure::NEEDS_MEMBERS;
use super::{Runtime, RuntimeBuilder};
use crate::service::error::StartError;

impl RuntimeBuilder {
    /// Enables mutual TLS with the secret in the file `path`, from `jraft-admin new-secret`. This
    /// is short for [`tls`](Self::tls) with [`TlsFiles::secret`].
    pub fn secret(self, path: impl Into<PathBuf>) -> Self {
        self.tls(TlsFiles::secret(path))
    }

    /// Makes a client use the credential in the file `path`, from `jraft-admin new-credential`.
    /// This is short for [`tls`](Self::tls) with [`TlsFiles::credential`].
    pub fn credential(self, path: impl Into<PathBuf>) -> Self {
        self.tls(TlsFiles::credential(path))
    }

    /// Enables mutual TLS for all listeners and clients of this runtime.
    pub fn tls(mut self, files: TlsFiles) -> Self {
        self.net.tls = Some(files);
        self
    }
}

impl Runtime {
    /// Replaces the TLS settings without a restart.
    ///
    /// Closes each open connection that the new settings would reject, or whose access rights they
    /// would change. This method blocks on file reads, so do not call it on an event loop. There is
    /// no need to call it when only the contents of the files change: the runtime checks the files
    /// every 10 s.
    ///
    /// # Errors
    /// Returns [`StartError::Tls`] if the files are invalid or do not match each other, if they
    /// lack the list of [members](TlsFiles::members) that a port needs, or if the runtime was
    /// started without TLS. The old settings then stay in force.
    pub fn change_tls(&self, files: TlsFiles) -> Result<(), StartError> {
        if self.exposure().has_tls_port.load(Ordering::Relaxed) && !files.has_chosen_members() {
            return Err(StartError::Tls(NEEDS_MEMBERS.to_owned()));
        }
        self.tls()?.change(files).map_err(|error| StartError::Tls(error.to_string()))
    }

    /// Returns a TLS network that also accepts clients without a certificate.
    #[cfg(feature = "http")]
    pub(crate) fn tls_net_with_optional_client_auth(&self) -> Result<Arc<dyn Net>, StartError> {
        Ok(Arc::new(self.tls()?.for_ports(jraft_rpc::internal::PortKind::Status)))
    }

    #[cfg(feature = "cli")]
    pub(crate) fn has_tls(&self) -> bool {
        self.tls().is_ok()
    }

    fn tls(&self) -> Result<&TlsNet, StartError> {
        let no_tls_error = || StartError::Tls("this runtime was started without TLS".to_owned());
        self.inner().net.tls.as_ref().ok_or_else(no_tls_error)
    }
}
