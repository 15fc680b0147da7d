//! `TlsFiles`: which certificates are used, and who may do what with them.

use std::fmt;
use std::path::{Path, PathBuf};

/// The certificate of this process, whom it trusts, and what others may do.
///
/// The files are in the PEM format. They are read again when they change, so a new certificate needs no restart.
#[derive(Clone, Debug)]
#[must_use = "it does nothing until a runtime gets it"]
pub struct TlsFiles {
    pub(super) certificate: PathBuf,
    pub(super) key: PathBuf,
    pub(super) ca_certs: PathBuf,
    pub(super) members: Vec<String>,
    pub(super) admins: Vec<String>,
    pub(super) server_name: Option<String>,
    pub(super) plain: PlainRule,
    pub(super) connect_plain: bool,
    pub(super) bind_names: bool,
}

/// What becomes of connections without TLS.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum PlainRule {
    /// They are closed.
    #[default]
    Reject,
    /// They are let in, and may do everything: while a group moves to TLS.
    Accept,
}

impl TlsFiles {
    /// The certificate of this process with those between it and its authority, its private key, and the certificates of the authorities
    /// that are trusted. There may be several of these, such as an old one and its successor.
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
            plain: PlainRule::Reject,
            connect_plain: false,
            bind_names: false,
        }
    }

    /// Lists the certificates that count as members. Default: every certificate of the trusted CAs.
    ///
    /// Each entry is a subject alternative name: a DNS name, an IP address or a URI. A URI that ends
    /// in `*`, such as `spiffe://prod/orders/*`, matches by prefix. DNS names are compared literally,
    /// ignoring case: a certificate for `*.example.com` matches only the entry `*.example.com`.
    ///
    /// The list applies in both directions. Requests of the Raft protocol are accepted only from
    /// these certificates, and outgoing connections fail unless the server presents one of them.
    pub fn members<N: Into<String>>(mut self, names: impl IntoIterator<Item = N>) -> Self {
        self.members = names.into_iter().map(Into::into).collect();
        self
    }

    /// Lists the certificates that may reconfigure groups, in the format of [`Self::members`].
    /// Default: every member.
    pub fn admins<N: Into<String>>(mut self, names: impl IntoIterator<Item = N>) -> Self {
        self.admins = names.into_iter().map(Into::into).collect();
        self
    }

    /// A name that the certificates of all members have. Left out, each must be valid for the host at which it is called.
    pub fn server_name(mut self, name: impl Into<String>) -> Self {
        self.server_name = Some(name.into());
        self
    }

    /// What becomes of connections without TLS. Left out, they are closed.
    pub const fn plain(mut self, rule: PlainRule) -> Self {
        self.plain = rule;
        self
    }

    /// Calls others without TLS: the first step of a migration.
    pub const fn connect_plain(mut self, plain: bool) -> Self {
        self.connect_plain = plain;
        self
    }

    /// Whether a member must have a certificate for the host in whose name it speaks. Then a stolen certificate of one member cannot speak as
    /// another one. Members that run SOFAJRaft may have no such names.
    pub const fn bind_names(mut self, bind: bool) -> Self {
        self.bind_names = bind;
        self
    }
}

/// An invalid TLS configuration.
#[non_exhaustive]
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum TlsError {
    /// A file cannot be read or parsed, or the private key does not match the certificate.
    #[error("{}: {reason}", path.display())]
    File {
        /// The path of the file.
        path: PathBuf,
        /// A description of the problem.
        reason: String,
    },
    /// The certificate of this process fails verification against its own trusted CAs.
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
        "the default TLS provider needs a CPU with AVX2, ADX and BMI2, or AES; build with the \
         feature `tls-ring`"
    )]
    UnsupportedCpu,
}

impl TlsError {
    pub(super) fn file(path: &Path, reason: impl fmt::Display) -> Self {
        Self::File { path: path.to_owned(), reason: reason.to_string() }
    }
}
