//! The arguments of `serve`.

use std::net::SocketAddr;
use std::path::PathBuf;
use std::time::Duration;

use clap::value_parser;
use jraft_cluster::cli::{MachineArgs, is_loopback};
use jraft_core::NodeOptions;
use jraft_core::members::{Endpoint, ParseError};

use crate::{Result, frontend};

const EXAMPLES: &str = "\
Examples:
  One machine, for development:
    jraft-kv serve --data data/kv-dev --dev 1
  A cluster of three, here on one machine. Start each in its own terminal, and then create it:
    SEEDS=127.0.0.1:8081,127.0.0.1:8082,127.0.0.1:8083
    jraft-kv serve --data data/kv-1 --listen 127.0.0.1:7001 --raft 127.0.0.1:8081 --seeds $SEEDS
    jraft-kv serve --data data/kv-2 --listen 127.0.0.1:7002 --raft 127.0.0.1:8082 --seeds $SEEDS
    jraft-kv serve --data data/kv-3 --listen 127.0.0.1:7003 --raft 127.0.0.1:8083 --seeds $SEEDS
    jraft-admin $SEEDS cluster init --shards 1

Start further machines in the same way, and restart a machine with the same command.

The log goes to stderr. On a terminal, it omits elections and other routine events of Raft.";

/// The descriptors that are kept free for the Raft log, snapshots, peers and Lua interpreters.
const RESERVED_FILES: u64 = 320;

/// Run one machine of a cluster
#[derive(clap::Args)]
#[command(after_help = EXAMPLES)]
pub(super) struct ServeArgs {
    /// Address for Redis clients. Any but a loopback address needs a password
    #[arg(long, value_name = "HOST:PORT", default_value = "127.0.0.1:6379", value_parser = parse_address)]
    pub(super) listen: Endpoint,
    /// Address that cluster clients are sent to [default: --listen, with the host of --raft in
    /// place of 0.0.0.0]
    #[arg(long, value_name = "HOST:PORT", value_parser = parse_address)]
    advertise: Option<Endpoint>,
    /// File with the password for clients, which should be the same on all machines. Whitespace
    /// around it is ignored
    #[arg(long, value_name = "FILE", env = "JRAFT_KV_PASSWORD_FILE")]
    password_file: Option<PathBuf>,
    /// Require TLS on the port for clients, with this certificate (PEM). A new file takes effect
    /// within seconds
    #[arg(long, value_name = "FILE", requires = "listen_key")]
    listen_cert: Option<PathBuf>,
    /// The private key of that certificate (PEM)
    #[arg(long, value_name = "FILE", requires = "listen_cert")]
    listen_key: Option<PathBuf>,
    /// Size of the database's cache
    #[arg(long, value_name = "MIB", default_value_t = 128, help_heading = "Limits", value_parser = value_parser!(u32).range(1..))]
    pub(super) cache_mib: u32,
    /// Memory for the requests and replies of all clients
    #[arg(long, value_name = "MIB", default_value_t = 256, help_heading = "Limits", value_parser = value_parser!(u32).range(32..))]
    client_memory_mib: u32,
    /// Maximum number of client connections
    #[arg(long, value_name = "N", default_value_t = 4096, help_heading = "Limits", value_parser = value_parser!(u32).range(1..))]
    max_clients: u32,
    /// How long a command is retried while its shard has no quorum [default: 10000, or ten
    /// election timeouts if that is longer]
    #[arg(long, value_name = "MS", help_heading = "Limits", value_parser = value_parser!(u32).range(100..))]
    timeout_ms: Option<u32>,
    /// Exit when stdin closes, so that this process does not outlive its parent
    #[arg(long, hide = true)]
    pub(super) exit_on_eof: bool,
    #[command(flatten)]
    pub(super) machine: MachineArgs,
}

impl ServeArgs {
    /// Returns the address that `CLUSTER SLOTS` reports for this machine.
    pub(super) fn client_address(&self) -> Endpoint {
        if let Some(advertised) = &self.advertise {
            return advertised.clone();
        }
        let reachable = if is_wildcard(&self.listen) { &self.machine.raft } else { &self.listen };
        Endpoint::new(reachable.host(), self.listen.port())
    }

    pub(super) fn node_options(&self) -> NodeOptions {
        let mut options = NodeOptions::default();
        // A restart reads the log of every shard since its checkpoint, so keep each part short.
        options.raft.snapshot_log_bytes = 8 << 20;
        options.raft.log_retention_bytes = 8 << 20;
        options.runtime.log_dir_bytes = 1 << 30;
        options.runtime.database_cache_bytes = u64::from(self.cache_mib) << 20;
        // A call may hold a transaction, the commands of its scripts, and some smaller commands.
        options.max_call_bytes = 3 * crate::limits::MAX_MESSAGE_BYTES as u32;
        options
    }

    /// Reads the password, and raises the limit on open files as far as it can.
    pub(super) fn frontend_config(&self) -> Result<frontend::Config> {
        let password = self.read_password()?;
        if password.is_none() && !self.machine.insecure && !is_loopback(&self.listen)? {
            let problem = format!("anyone who can reach {} could read and write", self.listen);
            return Err(format!("{problem}: add --password-file, or --insecure").into());
        }

        // Clients must not take the descriptors that the storage needs.
        let available =
            rlimit::increase_nofile_limit(RESERVED_FILES + u64::from(self.max_clients))?;
        let max_clients = available.saturating_sub(RESERVED_FILES).min(self.max_clients.into());
        if max_clients == 0 {
            let remedy =
                format!("raise `ulimit -n` from {available} to more than {RESERVED_FILES}");
            return Err(remedy.into());
        }

        let tls_files = self.listen_cert.clone().zip(self.listen_key.clone());
        Ok(frontend::Config {
            me: self.machine.raft.clone(),
            password,
            max_clients: max_clients as usize,
            memory_bytes: (self.client_memory_mib as usize) << 20,
            timeout: self.timeout_ms.map(|timeout_ms| Duration::from_millis(timeout_ms.into())),
            tls: tls_files.map(|(cert, key)| frontend::Tls::open(cert, key)).transpose()?,
        })
    }

    fn read_password(&self) -> Result<Option<String>> {
        let Some(path) = &self.password_file else { return Ok(None) };
        let bytes = fs_err::read(path)?;
        let (text, encoding, is_malformed) = encoding_rs::UTF_8.decode(&bytes);
        let password = text.trim();
        let problem = if is_malformed {
            format!("is not valid {}", encoding.name())
        } else if password.contains(['\r', '\n']) {
            "must have one line, with only the password".to_owned()
        } else if password.contains(char::is_control) {
            "has a control character: save it as plain text in UTF-8".to_owned()
        } else if !(1..=512).contains(&password.len()) {
            "must have 1 to 512 bytes".to_owned()
        } else {
            return Ok(Some(password.to_owned()));
        };
        Err(format!("the password file {} {problem}", path.display()).into())
    }
}

fn is_wildcard(address: &Endpoint) -> bool {
    address.to_string().parse::<SocketAddr>().is_ok_and(|parsed| parsed.ip().is_unspecified())
}

fn parse_address(text: &str) -> std::result::Result<Endpoint, ParseError> {
    text.parse().and_then(Endpoint::validate_port)
}
