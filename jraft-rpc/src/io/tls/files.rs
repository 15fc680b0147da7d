//! TLS configuration: the certificate files and the access rules.

use std::fmt;
use std::path::{Path, PathBuf};

/// The TLS configuration of a process: its certificate, its trusted CAs, and the roles of peers.
///
/// All files are in PEM format. They are checked for changes every 10 seconds, so rotating a
/// certificate needs no restart.
///
/// ```
/// use jraft_rpc::TlsFiles;
///
/// let tls = TlsFiles::new("node.pem", "node.key", "ca.pem")
///     .members(["spiffe://prod/orders/*"])
///     .admins(["ops.example.com"]);
/// ```
#[derive(Clone, Debug)]
#[must_use = "the configuration has no effect until it is passed to a runtime"]
pub struct TlsFiles {
    pub(super) certificate: PathBuf,
    pub(super) key: PathBuf,
    pub(super) ca_certs: PathBuf,
    pub(super) members: Vec<String>,
    pub(super) admins: Vec<String>,
    pub(super) server_name: Option<String>,
    pub(super) plain: PlaintextPolicy,
    pub(super) connect_plain: bool,
    pub(super) bind_names: bool,
}

/// How a TLS port treats incoming plaintext connections.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum PlaintextPolicy {
    /// Closes plaintext connections. This is the default.
    #[default]
    Reject,
    /// Accepts plaintext connections **with full access**. Use it only while migrating to TLS.
    Accept,
}

impl TlsFiles {
    /// Creates a configuration from three paths. The files are not read yet.
    ///
    /// - `certificate`: the certificate of this process, followed by any intermediates.
    /// - `key`: its unencrypted private key.
    /// - `ca_certs`: one or more trusted CA certificates, such as the old and the new one during a
    ///   rotation.
    pub fn new(
        certificate: impl Into<PathBuf>,
        key: impl Into<PathBuf>,
        ca_certs: impl Into<PathBuf>,
    ) -> Self {
        Self {
            certificate: certificate.into(),
            key: key.into(),
            ca_certs: ca_certs.into(),
            members: Vec::new(),
            admins: Vec::new(),
            server_name: None,
            plain: PlaintextPolicy::Reject,
            connect_plain: false,
            bind_names: false,
        }
    }

    /// Sets which certificates count as members. Default: every certificate signed by a trusted CA.
    ///
    /// Each entry is a subject alternative name: a DNS name, an IP address or a URI. A URI that
    /// ends in `*`, such as `spiffe://prod/orders/*`, matches by prefix. DNS names are compared
    /// literally, ignoring case: a certificate for `*.example.com` matches only the entry
    /// `*.example.com`.
    ///
    /// The list applies in both directions. Requests of the Raft protocol are accepted only from
    /// these certificates, and outgoing connections fail unless the server presents one of them.
    pub fn members<N: Into<String>>(mut self, names: impl IntoIterator<Item = N>) -> Self {
        self.members = names.into_iter().map(Into::into).collect();
        self
    }

    /// Sets which certificates may reconfigure groups, in the format of [`Self::members`]. Default:
    /// every member.
    pub fn admins<N: Into<String>>(mut self, names: impl IntoIterator<Item = N>) -> Self {
        self.admins = names.into_iter().map(Into::into).collect();
        self
    }

    /// Sets the name to verify in every server certificate. Default: the host being connected to.
    pub fn server_name(mut self, name: impl Into<String>) -> Self {
        self.server_name = Some(name.into());
        self
    }

    /// Sets how incoming plaintext connections are treated. Default: [`PlaintextPolicy::Reject`].
    pub const fn plain(mut self, rule: PlaintextPolicy) -> Self {
        self.plain = rule;
        self
    }

    /// Makes outgoing connections use plaintext, as the first step of a migration to TLS. Default:
    /// `false`.
    pub const fn connect_plain(mut self, plain: bool) -> Self {
        self.connect_plain = plain;
        self
    }

    /// Requires each member's certificate to be valid for the host in its peer ID. Default:
    /// `false`.
    ///
    /// This prevents an attacker who steals one member's certificate and key from impersonating the
    /// other members. Before you enable it in a group with SOFAJRaft members, check that their
    /// certificates name their hosts.
    pub const fn bind_names(mut self, bind: bool) -> Self {
        self.bind_names = bind;
        self
    }
}

/// An invalid TLS configuration.
#[non_exhaustive]
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum TlsError {
    /// A file cannot be read or parsed, the private key does not match the certificate, or a new
    /// certificate would be rejected by the peers of a local member.
    #[error("{}: {reason}", path.display())]
    File {
        /// The path of the file.
        path: PathBuf,
        /// A description of the problem.
        reason: String,
    },
    /// The certificate of this process fails verification against the CAs that this process trusts.
    #[error("the certificate in {} {reason} (trusted CAs: {})", path.display(), ca_path.display())]
    InvalidCertificate {
        /// The path of the certificate.
        path: PathBuf,
        /// The path of the CA certificates.
        ca_path: PathBuf,
        /// A description of the problem, such as `has expired`.
        reason: String,
    },
    /// An entry of [`TlsFiles::members`] or [`TlsFiles::admins`] is malformed.
    #[error("{0:?} is neither a DNS name nor a URI, such as spiffe://prod/orders/*")]
    InvalidName(String),
    /// [`TlsFiles::server_name`] is malformed.
    #[error("server name {0:?} is not a valid DNS name")]
    InvalidServerName(String),
    /// The default cryptography provider does not support this CPU.
    #[error(
        "the default TLS provider needs AVX2, ADX and BMI2 on x86-64, or AES on ARM64; \
         build with the feature `tls-ring`"
    )]
    UnsupportedCpu,
}

impl TlsError {
    pub(super) fn file(path: &Path, reason: impl fmt::Display) -> Self {
        Self::File { path: path.to_owned(), reason: reason.to_string() }
    }
}
