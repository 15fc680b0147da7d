//! Command-line arguments for TLS and authorization.

use std::path::PathBuf;

use clap::Args;
use jraft_core::rpc::Identity;
use jraft_core::{Runtime, RuntimeBuilder};
#[cfg(feature = "tls")]
use jraft_core::{TlsFiles, option::PlaintextPolicy};

use crate::features::require_tls;

/// TLS arguments shared by servers and clients.
#[derive(Args, Clone, Debug, Default)]
pub struct Certificates {
    /// Enable TLS with this certificate. Certificates and keys must be in PEM format. Needs the
    /// Cargo feature `tls`
    #[arg(long, global = true, value_name = "FILE", requires = "key", requires = "ca")]
    #[arg(value_parser = |path: &str| require_tls().map(|()| PathBuf::from(path)))]
    pub cert: Option<PathBuf>,
    /// Private key of the certificate
    #[arg(long, global = true, value_name = "FILE", requires = "cert")]
    pub key: Option<PathBuf>,
    /// Trusted CA certificates
    #[arg(long, global = true, value_name = "FILE", requires = "cert")]
    pub ca: Option<PathBuf>,
    /// Name to verify in server certificates instead of the host name
    #[arg(long, global = true, value_name = "NAME", requires = "cert")]
    pub server_name: Option<String>,
    /// Certificate name of a group member; may be repeated. Only members are accepted as servers
    /// and as Raft peers [default: any certificate signed by the CA]
    #[arg(long = "member", global = true, value_name = "NAME", requires = "cert")]
    pub member_names: Vec<String>,
}

/// Server arguments for authorization and for migrating to TLS.
#[derive(Args, Clone, Debug, Default)]
pub struct AccessArgs {
    /// Certificate name that may run admin commands; may be repeated [default: any member]
    #[arg(long = "admin", value_name = "NAME", requires = "cert")]
    pub admins: Vec<String>,
    /// Certificate name that may read and change the counter; may be repeated [default: any
    /// certificate signed by the CA]
    #[arg(long = "client", value_name = "NAME", requires = "cert")]
    pub clients: Vec<String>,
    /// Also accept plaintext connections (for the first two of the three rolling restarts that
    /// enable TLS)
    #[arg(long, requires = "cert")]
    pub accept_plain: bool,
    /// Connect to other nodes in plaintext (for the first of the three rolling restarts that enable
    /// TLS)
    #[arg(long, requires = "cert")]
    pub connect_plain: bool,
}

impl AccessArgs {
    /// Returns whether a client may call the counter. `identity` is `None` without TLS.
    pub fn allows_client(&self, identity: Option<&Identity>) -> bool {
        let Some(identity) = identity else { return true };
        self.clients.is_empty() || identity.names.iter().any(|name| self.clients.contains(name))
    }
}

impl Certificates {
    /// Returns the TLS configuration, or `None` if TLS is not enabled.
    #[cfg(feature = "tls")]
    pub fn tls_files(&self) -> Option<TlsFiles> {
        let files = TlsFiles::new(self.cert.as_ref()?, self.key.as_ref()?, self.ca.as_ref()?);
        let files = files.members(&self.member_names);
        Some(match &self.server_name {
            Some(name) => files.server_name(name),
            None => files,
        })
    }

    /// Returns a runtime builder that uses these certificates, if any.
    pub fn runtime_builder(&self) -> RuntimeBuilder {
        self.runtime_builder_with_access(&AccessArgs::default())
    }

    /// Returns a runtime builder that uses these certificates and enforces `access`.
    #[cfg(feature = "tls")]
    pub fn runtime_builder_with_access(&self, access: &AccessArgs) -> RuntimeBuilder {
        let Some(files) = self.tls_files() else { return Runtime::builder() };
        let rule =
            if access.accept_plain { PlaintextPolicy::Accept } else { PlaintextPolicy::Reject };
        let files = files.admins(&access.admins);
        Runtime::builder().tls(files.plain(rule).connect_plain(access.connect_plain))
    }

    /// Returns a runtime builder without TLS.
    ///
    /// # Panics
    /// Panics if a certificate is set, which the argument parser rejects in this build.
    #[cfg(not(feature = "tls"))]
    pub fn runtime_builder_with_access(&self, _access: &AccessArgs) -> RuntimeBuilder {
        assert!(self.cert.is_none(), "a certificate needs the feature `tls`");
        Runtime::builder()
    }
}
