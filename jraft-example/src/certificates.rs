//! What command lines say of TLS.

use std::path::PathBuf;

use clap::Args;
use jraft_core::option::PlainRule;
use jraft_core::{Runtime, RuntimeBuilder, TlsFiles};

/// The certificates of a process.
#[derive(Args, Clone, Debug, Default)]
pub struct Certificates {
    /// Use TLS, with this certificate. All files are in the PEM format
    #[arg(long, global = true, value_name = "FILE", requires = "key", requires = "ca")]
    pub cert: Option<PathBuf>,
    /// The private key of the certificate
    #[arg(long, global = true, value_name = "FILE", requires = "cert")]
    pub key: Option<PathBuf>,
    /// The certificates of the authorities that are trusted
    #[arg(long, global = true, value_name = "FILE", requires = "cert")]
    pub ca: Option<PathBuf>,
    /// A name that the certificates of all nodes have, if it is not that of their host
    #[arg(long, global = true, value_name = "NAME", requires = "cert")]
    pub server_name: Option<String>,
    /// A name in the certificate of a member; repeat it for several. Only members are accepted as servers and as Raft peers [default: every certificate of the CA]
    #[arg(long = "member", global = true, value_name = "NAME", requires = "cert")]
    pub member_names: Vec<String>,
}

/// What a node lets others do.
#[derive(Args, Clone, Debug, Default)]
pub struct AccessArgs {
    /// Who may change the group. Default: every member
    #[arg(long = "admin", value_name = "NAME", requires = "cert")]
    pub admins: Vec<String>,
    /// Let others in without TLS, too: in the first two steps of a migration
    #[arg(long, requires = "cert")]
    pub accept_plain: bool,
    /// Call others without TLS: in the first step of a migration
    #[arg(long, requires = "cert")]
    pub connect_plain: bool,
}

impl Certificates {
    /// The files, if there are any.
    pub fn files(&self) -> Option<TlsFiles> {
        let files = TlsFiles::new(self.cert.as_ref()?, self.key.as_ref()?, self.ca.as_ref()?);
        let files = files.members(&self.member_names);
        Some(match &self.server_name {
            Some(name) => files.server_name(name),
            None => files,
        })
    }

    /// A runtime with them.
    pub fn runtime(&self) -> RuntimeBuilder {
        self.runtime_with(&AccessArgs::default())
    }

    /// The same for a node that says who may do what.
    pub fn runtime_with(&self, access: &AccessArgs) -> RuntimeBuilder {
        let Some(files) = self.files() else { return Runtime::builder() };
        let rule = if access.accept_plain { PlainRule::Accept } else { PlainRule::Reject };
        let files = files.admins(&access.admins);
        Runtime::builder().tls(files.plain(rule).connect_plain(access.connect_plain))
    }
}
