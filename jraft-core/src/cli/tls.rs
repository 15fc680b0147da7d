//! The arguments for TLS and for the roles of certificates.

use std::path::{Path, PathBuf};

use clap::builder::BoolishValueParser;
use clap::{Arg, ArgGroup};
use jraft_spi::Endpoint;

use crate::option::PlaintextPolicy;
use crate::{Runtime, RuntimeBuilder, StartError, TlsFiles};

/// The arguments with which a process proves its identity: a secret, a credential, or a certificate
/// of your own CA. A client program can add them with `#[command(flatten)]`.
#[derive(Clone, Debug, Default, clap::Args)]
#[command(about = None, long_about = None, mut_args(under_heading))]
pub struct TlsArgs {
    /// Use TLS with the secret in this file, from `jraft-admin new-secret`. It grants all roles
    #[arg(long, global = true, value_name = "FILE", conflicts_with = "cert")]
    #[arg(env = "JRAFT_SECRET_FILE", hide_env_values = true)]
    secret: Option<PathBuf>,
    /// Use TLS with the credential in this file, from `jraft-admin new-credential`
    #[arg(long, global = true, value_name = "FILE", conflicts_with_all = ["secret", "cert"])]
    #[arg(hide_env_values = true)]
    credential: Option<PathBuf>,
    /// Use TLS with this certificate of your own CA (PEM). That of a member must be valid for
    /// servers and clients
    #[arg(long, global = true, value_name = "FILE", requires = "key", requires = "ca")]
    cert: Option<PathBuf>,
    /// The private key of the certificate (PEM)
    #[arg(long, global = true, value_name = "FILE", requires = "cert")]
    #[arg(hide_env_values = true)]
    key: Option<PathBuf>,
    /// The trusted CA certificates (PEM)
    #[arg(long, global = true, value_name = "FILE", requires = "cert")]
    ca: Option<PathBuf>,
    /// With --cert: verify server certificates against this name instead of the host name
    #[arg(long, global = true, value_name = "NAME", requires = "cert")]
    server_name: Option<String>,
    /// With --cert: accept only certificates with this name as those of members; may be repeated
    #[arg(long = "member", global = true, value_name = "NAME", requires = "cert")]
    #[arg(value_delimiter = ',')]
    member_names: Vec<String>,
}

/// Each argument of [`TlsArgs`] besides the secret, with its environment variable in a server.
/// Those differ from the variables of `jraft-admin`, so that a member does not start with the
/// certificate of an operator's shell.
const SERVER_VARIABLES: [(&str, &str); 5] = [
    ("cert", "JRAFT_MEMBER_CERT"),
    ("key", "JRAFT_MEMBER_KEY"),
    ("ca", "JRAFT_MEMBER_CA"),
    ("server_name", "JRAFT_MEMBER_SERVER_NAME"),
    ("member_names", "JRAFT_MEMBER_NAMES"),
];
const HEADING: &str = "Access";

/// `next_help_heading` would also apply to the arguments that follow these in a program.
fn under_heading(arg: Arg) -> Arg {
    let mut own = SERVER_VARIABLES.map(|(id, _)| id).into_iter().chain(["secret", "credential"]);
    if own.any(|id| arg.get_id() == id) { arg.help_heading(HEADING) } else { arg }
}

impl TlsArgs {
    /// Creates a runtime for a client, which uses TLS if any of these arguments was given.
    ///
    /// # Errors
    /// Fails if a file is invalid.
    pub fn runtime(&self) -> Result<Runtime, StartError> {
        self.runtime_builder().build()
    }

    /// Returns the builder of such a runtime, for a client that has further settings.
    pub fn runtime_builder(&self) -> RuntimeBuilder {
        match self.files() {
            Some(files) => Runtime::builder().tls(files),
            None => Runtime::builder(),
        }
    }

    /// Returns the file of `--secret`.
    pub fn secret(&self) -> Option<&Path> {
        self.secret.as_deref()
    }

    /// Adapts these arguments to a server, as a parameter of clap's `mut_args`. Each gets an
    /// environment variable, and `--credential` is hidden.
    pub fn for_server(arg: Arg) -> Arg {
        match SERVER_VARIABLES.iter().find(|(id, _)| arg.get_id() == id) {
            Some((_, variable)) => arg.env(variable),
            None if arg.get_id() == "credential" => arg.hide(true),
            None => arg,
        }
    }

    fn files(&self) -> Option<TlsFiles> {
        let secret = self.secret.as_ref().map(TlsFiles::secret);
        let credential = self.credential.as_ref().map(TlsFiles::credential);
        secret.or(credential).or_else(|| self.files_of_own_ca())
    }

    fn files_of_own_ca(&self) -> Option<TlsFiles> {
        let mut files = TlsFiles::new(self.cert.as_ref()?, self.key.as_ref()?, self.ca.as_ref()?);
        if let Some(name) = &self.server_name {
            files = files.server_name(name);
        }
        Some(files.members(listed(&self.member_names)))
    }
}

/// The arguments of a server that decide who may connect. They need [`TlsArgs`] beside them.
/// [`MemberArgs`](super::MemberArgs) has both.
#[derive(Clone, Debug, Default, clap::Args)]
#[command(about = None, long_about = None)]
#[command(group = ArgGroup::new("tls_identity").args(["secret", "cert"]))]
pub struct AccessArgs {
    /// With --secret: a further name by which curl or Prometheus reaches this process, such as that
    /// of a load balancer; may be repeated
    #[arg(long = "host-name", value_name = "NAME", env = "JRAFT_HOST_NAMES", requires = "secret")]
    #[arg(value_delimiter = ',', help_heading = HEADING)]
    host_names: Vec<String>,
    /// With --cert: instead of --member, let every certificate of the CA read and change all data
    #[arg(long, env = "JRAFT_TRUST_EVERY_CERTIFICATE", requires = "cert", help_heading = HEADING)]
    #[arg(value_parser = BoolishValueParser::new())]
    trust_every_certificate: bool,
    /// With --member: also let this certificate name administer; may be repeated
    #[arg(long = "admin", value_name = "NAME", env = "JRAFT_ADMIN_NAMES")]
    #[arg(requires = "member_names", value_delimiter = ',', help_heading = HEADING)]
    admin_names: Vec<String>,
    /// With --cert: let this certificate name read only the status and the metrics; may be repeated
    #[arg(long = "monitor", value_name = "NAME", env = "JRAFT_MONITOR_NAMES", requires = "cert")]
    #[arg(value_delimiter = ',', help_heading = HEADING)]
    monitor_names: Vec<String>,
    /// With --cert: let this certificate name take backups, but change no data; may be repeated
    #[arg(long = "backup-job", value_name = "NAME", env = "JRAFT_BACKUP_JOB_NAMES")]
    #[arg(requires = "cert", value_delimiter = ',', help_heading = HEADING)]
    backup_job_names: Vec<String>,
    /// Also accept plaintext, in the first two of the three rolling restarts that enable TLS
    #[arg(long, env = "JRAFT_ACCEPT_PLAIN", requires = "tls_identity", help_heading = HEADING)]
    #[arg(value_parser = BoolishValueParser::new())]
    accept_plain: bool,
    /// Connect in plaintext, in the first of those restarts
    #[arg(long, env = "JRAFT_CONNECT_PLAIN", requires = "accept_plain", help_heading = HEADING)]
    #[arg(value_parser = BoolishValueParser::new())]
    connect_plain: bool,
}

impl AccessArgs {
    /// Returns the TLS settings of the server at `address`, or `None` if `tls` has none.
    ///
    /// # Errors
    /// Returns [`StartError::Tls`] if `tls` has a credential, with which no process can serve.
    pub fn tls_files(
        &self,
        tls: &TlsArgs,
        address: &Endpoint,
    ) -> Result<Option<TlsFiles>, StartError> {
        if tls.credential.is_some() {
            let message = "a credential is for clients: start a member with `--secret`";
            return Err(StartError::Tls(message.to_owned()));
        }
        let Some(mut files) = tls.files() else { return Ok(None) };
        if tls.secret.is_some() {
            files = files.host_names(self.host_names(address));
        } else {
            // Members transfer each other's leaderships, which only an administrator may.
            files = files
                .admins(listed(&self.admin_names).chain(listed(&tls.member_names)))
                .monitors(listed(&self.monitor_names))
                .backup_jobs(listed(&self.backup_job_names));
        }
        if self.trust_every_certificate {
            files = files.trust_every_certificate();
        }
        let policy =
            if self.accept_plain { PlaintextPolicy::Accept } else { PlaintextPolicy::Reject };
        Ok(Some(files.plain(policy).connect_plain(self.connect_plain)))
    }

    /// Returns the names that a URL of the server at `address` may have.
    pub(super) fn host_names<'a>(&'a self, address: &'a Endpoint) -> impl Iterator<Item = &'a str> {
        [address.host(), "localhost", "127.0.0.1"].into_iter().chain(listed(&self.host_names))
    }
}

/// Returns the names of a list as people type it, with spaces or a comma at its end.
fn listed(names: &[String]) -> impl Iterator<Item = &str> {
    names.iter().map(|name| name.trim()).filter(|name| !name.is_empty())
}
