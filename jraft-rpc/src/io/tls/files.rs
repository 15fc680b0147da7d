//! TLS configuration: the certificate files and the access rules.

use std::fmt;
use std::path::{Path, PathBuf};

use super::secret::{ADMIN_NAME, BACKUP_NAME, MEMBER_NAME, MONITOR_NAME};

/// The TLS configuration of a process: its certificate, its trusted CAs, and the roles of peers.
///
/// All three come from a [secret](Self::secret), from a [credential](Self::credential), or from
/// [your own CA](Self::new). The files are checked for changes every 10 seconds, so a rotation
/// needs no restart. They may be in UTF-8, or have a byte order mark.
///
/// ```
/// use jraft_rpc::TlsFiles;
///
/// let with_secret = TlsFiles::secret("jraft.secret");
/// let with_own_ca = TlsFiles::new("node.pem", "node.key", "ca.pem")
///     .members(["spiffe://prod/orders/*"])
///     .admins(["ops.example.com"]);
/// ```
#[derive(Clone, Debug)]
#[must_use = "the configuration has no effect until it is passed to a runtime"]
pub struct TlsFiles {
    pub(super) certificate: PathBuf,
    pub(super) key: PathBuf,
    pub(super) ca_certs: PathBuf,
    /// Whether all three paths are that of a secret, from which their contents are derived.
    pub(super) is_secret: bool,
    pub(super) host_names: Vec<String>,
    pub(super) members: Vec<String>,
    pub(super) trusts_every_certificate: bool,
    pub(super) admins: Vec<String>,
    pub(super) monitors: Vec<String>,
    pub(super) backup_jobs: Vec<String>,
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
    /// Creates the configuration of a member from the file of `jraft-admin new-secret`. The file is
    /// not read yet.
    ///
    /// All members have the same secret, which grants all roles. Others get a
    /// [credential](Self::credential). During a rotation, the file has several lines: each is
    /// trusted, and the first one signs the certificate of this process.
    pub fn secret(path: impl Into<PathBuf>) -> Self {
        Self { is_secret: true, ..Self::credential(path) }
    }

    /// Creates the configuration of a client from the file of `jraft-admin new-credential`. The
    /// file is not read yet.
    pub fn credential(path: impl Into<PathBuf>) -> Self {
        let path = path.into();
        Self::new(&path, &path, &path)
            .server_name(MEMBER_NAME)
            .members([MEMBER_NAME])
            .admins([MEMBER_NAME, ADMIN_NAME])
            .monitors([MONITOR_NAME])
            .backup_jobs([BACKUP_NAME])
    }

    /// Creates a configuration from three PEM files of your own CA. They are not read yet.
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
            is_secret: false,
            host_names: Vec::new(),
            members: Vec::new(),
            trusts_every_certificate: false,
            admins: Vec::new(),
            monitors: Vec::new(),
            backup_jobs: Vec::new(),
            server_name: None,
            plain: PlaintextPolicy::Reject,
            connect_plain: false,
            bind_names: false,
        }
    }

    /// Sets which certificates count as members.
    ///
    /// A process that listens on other than loopback addresses needs this list, or
    /// [`trust_every_certificate`](Self::trust_every_certificate). Any other process without the
    /// list takes every certificate of a trusted CA for that of a member.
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

    /// Lets a process listen on any address without a list of [`members`](Self::members).
    ///
    /// **Every certificate of a trusted CA can then read and change all data,** unless it is listed
    /// as that of a monitor or a backup job. Use this only if the CA signs nothing else.
    pub const fn trust_every_certificate(mut self) -> Self {
        self.trusts_every_certificate = true;
        self
    }

    /// Sets which certificates may reconfigure groups, in the format of [`Self::members`]. Default:
    /// every member.
    pub fn admins<N: Into<String>>(mut self, names: impl IntoIterator<Item = N>) -> Self {
        self.admins = names.into_iter().map(Into::into).collect();
        self
    }

    /// Sets which certificates may read the status and the metrics, but no data, in the format of
    /// [`Self::members`]. Default: none.
    pub fn monitors<N: Into<String>>(mut self, names: impl IntoIterator<Item = N>) -> Self {
        self.monitors = names.into_iter().map(Into::into).collect();
        self
    }

    /// Sets which certificates may take backups and read the status, but change no data, in the
    /// format of [`Self::members`]. Default: none.
    pub fn backup_jobs<N: Into<String>>(mut self, names: impl IntoIterator<Item = N>) -> Self {
        self.backup_jobs = names.into_iter().map(Into::into).collect();
        self
    }

    /// Adds host names and IP addresses to the certificate that a [secret](Self::secret) yields.
    /// Default: none.
    ///
    /// Only clients that verify the host of a URL need them, such as curl. The certificate always
    /// has the name `member.jraft`, which jraft's own clients verify.
    pub fn host_names<N: Into<String>>(mut self, names: impl IntoIterator<Item = N>) -> Self {
        self.host_names = names.into_iter().map(Into::into).collect();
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

    /// Returns whether these settings say which certificates are those of members.
    #[doc(hidden)]
    pub const fn has_chosen_members(&self) -> bool {
        !self.members.is_empty() || self.trusts_every_certificate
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
    /// An entry of [`TlsFiles::members`] or of another list of names is malformed.
    #[error("{0:?} is neither a DNS name nor a URI, such as spiffe://prod/orders/*")]
    InvalidName(String),
    /// The name for a credential is malformed or reserved.
    #[error(
        "{0:?} is no valid name: write it like a host name, such as `billing` or `ann.ops`, that \
         does not end in `jraft`"
    )]
    InvalidCredentialName(String),
    /// A secret, a credential or a key was passed instead of the path of its file.
    #[error("a file's content was given in place of a path: save it, and pass the file's name")]
    SecretAsPath,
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
