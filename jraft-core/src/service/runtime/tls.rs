//! The certificates of a runtime.

#[cfg(feature = "http")]
use std::sync::Arc;

#[cfg(feature = "http")]
use jraft_rpc::io::Net;
use jraft_rpc::io::tls::TlsNet;
pub use jraft_rpc::io::tls::{PlainRule, TlsFiles};

use super::{Runtime, RuntimeBuilder};
use crate::service::error::StartError;

impl RuntimeBuilder {
    /// Uses TLS with certificates on both sides, for all ports and clients of this runtime.
    pub fn tls(mut self, files: TlsFiles) -> Self {
        self.net.tls = Some(files);
        self
    }
}

impl Runtime {
    /// Takes other settings of TLS, without a restart. Connections that would not be let in now, or not with the same rights, are closed.
    /// This reads files, and so must not be called on a loop. Changed files alone need no call: the runtime looks at them every 10 s.
    ///
    /// # Errors
    /// The files do not fit together, or this runtime began without TLS. Then nothing changes.
    pub fn change_tls(&self, files: TlsFiles) -> Result<(), StartError> {
        self.tls()?.change(files).map_err(|error| StartError::Tls(error.to_string()))
    }

    /// For ports that show something to clients without a certificate, too.
    #[cfg(feature = "http")]
    pub(crate) fn anonymous_tls_net(&self) -> Result<Arc<dyn Net>, StartError> {
        Ok(Arc::new(self.tls()?.allow_anonymous()))
    }

    #[cfg(feature = "http")]
    pub(crate) fn has_tls(&self) -> bool {
        self.tls().is_ok()
    }

    fn tls(&self) -> Result<&TlsNet, StartError> {
        let without = || StartError::Tls("this runtime began without TLS".to_owned());
        self.inner().net.tls.as_ref().ok_or_else(without)
    }
}
