//! The arguments of `serve`.

use std::collections::BTreeSet;
use std::net::{SocketAddr, ToSocketAddrs};
use std::path::PathBuf;
use std::time::Duration;

use clap::value_parser;
use jraft_core::NodeOptions;
use jraft_core::members::Endpoint;
use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};

use super::common::{TlsArgs, parse_address};
use crate::placement::REPLICAS;
use crate::{Result, frontend};

const EXAMPLES: &str = "\
Examples:
  A cluster of three, here on one machine. Start each in its own terminal:
    PEERS=127.0.0.1:8081,127.0.0.1:8082,127.0.0.1:8083
    jraft-kv serve --data data/1 --listen 127.0.0.1:7001 --raft 127.0.0.1:8081 --peers $PEERS
    jraft-kv serve --data data/2 --listen 127.0.0.1:7002 --raft 127.0.0.1:8082 --peers $PEERS
    jraft-kv serve --data data/3 --listen 127.0.0.1:7003 --raft 127.0.0.1:8083 --peers $PEERS
  A fourth, which takes its share of the shards:
    jraft-kv serve --data data/4 --listen 127.0.0.1:7004 --raft 127.0.0.1:8084 --join $PEERS

Restart a machine with the same command. Once the data directory is initialized, --peers, --join and
--shards have no further effect, and the backup of --restore is not loaded again.

The log goes to stderr. On a terminal, it omits elections and other routine events of Raft.";

/// The descriptors that are kept free for the Raft log, snapshots and peers.
const RESERVED_FILES: u64 = 256;

/// Run one machine of a cluster
#[derive(clap::Args)]
#[command(after_help = EXAMPLES, group = clap::ArgGroup::new("cluster").required(true))]
pub(super) struct ServeArgs {
    /// Data directory; each process needs its own
    #[arg(long, value_name = "DIR")]
    pub(super) data: PathBuf,
    /// Address for Redis clients. Any but a loopback address needs a password
    #[arg(long, value_name = "HOST:PORT", default_value = "127.0.0.1:6379", value_parser = parse_address)]
    pub(super) listen: Endpoint,
    /// Address for the other machines, which also identifies this one. Any but a loopback address
    /// needs TLS
    #[arg(long, value_name = "HOST:PORT", default_value = "127.0.0.1:8081", value_parser = parse_address)]
    pub(super) raft: Endpoint,
    /// Create a cluster of these Raft addresses, including this machine's: at least three, which
    /// must all start. With only this machine's, the cluster has no redundancy and cannot grow
    #[arg(long, value_name = "A,B,C", group = "cluster", value_delimiter = ',', value_parser = parse_address)]
    pub(super) peers: Vec<Endpoint>,
    /// Join the cluster that runs at any of these Raft addresses
    #[arg(long, value_name = "A,B", group = "cluster", value_delimiter = ',', value_parser = parse_address)]
    pub(super) join: Vec<Endpoint>,
    /// Number of shards of a new cluster, which can never change. Allow at least four per machine
    #[arg(long, value_name = "N", default_value_t = 64, conflicts_with = "join", value_parser = value_parser!(u16).range(1..=1024))]
    pub(super) shards: u16,
    /// Load this backup into the new cluster. Only one machine needs it
    #[arg(long, value_name = "DIR", conflicts_with = "join")]
    pub(super) restore: Option<PathBuf>,
    /// Serve the status page, Prometheus metrics and health probes. With TLS it uses HTTPS, and
    /// browsers need a client certificate
    #[arg(long, value_name = "HOST:PORT", value_parser = parse_address)]
    pub(super) status: Option<Endpoint>,
    /// Address that cluster clients are sent to [default: --listen, with the host of --raft in
    /// place of 0.0.0.0]
    #[arg(long, value_name = "HOST:PORT", value_parser = parse_address)]
    advertise: Option<Endpoint>,
    /// Bind the Raft port to this address instead of --raft, e.g. 0.0.0.0:8081 in a container
    #[arg(long, value_name = "HOST:PORT", value_parser = parse_address)]
    raft_listen: Option<Endpoint>,
    /// File with the password for clients, which should be the same on all machines
    #[arg(long, value_name = "FILE", env = "JRAFT_KV_PASSWORD_FILE", help_heading = "Security")]
    password_file: Option<PathBuf>,
    /// Listen on other than loopback addresses without a password or TLS
    #[arg(long, help_heading = "Security")]
    insecure: bool,
    /// Size of the database's cache
    #[arg(long, value_name = "MIB", default_value_t = 128, help_heading = "Limits", value_parser = value_parser!(u32).range(1..))]
    pub(super) cache_mib: u32,
    /// Memory for the requests and replies of all clients
    #[arg(long, value_name = "MIB", default_value_t = 256, help_heading = "Limits", value_parser = value_parser!(u32).range(32..))]
    client_memory_mib: u32,
    /// Maximum number of client connections
    #[arg(long, value_name = "N", default_value_t = 4096, help_heading = "Limits", value_parser = value_parser!(u32).range(1..))]
    max_clients: u32,
    /// How long a command is retried while its shard has no quorum
    #[arg(long, value_name = "MS", default_value_t = 10_000, help_heading = "Limits", value_parser = value_parser!(u32).range(100..))]
    timeout_ms: u32,
    /// Set an option of the Raft library, e.g. election_timeout_ms=2000; may be repeated
    #[arg(long, value_name = "NAME=VALUE", help_heading = "Limits")]
    set: Vec<String>,
    /// Exit when stdin closes, so that this process does not outlive its parent
    #[arg(long, hide = true)]
    pub(super) exit_on_eof: bool,
    #[command(flatten)]
    pub(super) tls: TlsArgs,
}

impl ServeArgs {
    /// Checks the arguments that depend on each other.
    pub(super) fn validate(&self) -> Result<()> {
        let Self { raft, listen, .. } = self;
        if is_wildcard(raft) {
            return Err(format!(
                "other machines cannot connect to --raft {raft}: give this machine's address, and \
                 the wildcard to --raft-listen"
            )
            .into());
        }
        if !self.peers.is_empty() && !self.peers.contains(raft) {
            return Err(format!("--peers must include this machine's --raft address {raft}").into());
        }
        if (2..REPLICAS).contains(&BTreeSet::from_iter(&self.peers).len()) {
            return Err("--peers needs at least three machines to tolerate a failure".into());
        }
        if self.insecure {
            return Ok(());
        }
        if self.password_file.is_none() && !is_loopback(listen)? {
            return Err(format!(
                "anyone who can reach {listen} could read and write: add --password-file, or \
                 --insecure"
            )
            .into());
        }
        if self.tls.cert.is_none() && !is_loopback(self.raft_listen())? {
            return Err(format!(
                "anyone who can reach {} could read and write without the password: add --cert, \
                 --key and --ca, or --insecure",
                self.raft_listen()
            )
            .into());
        }
        Ok(())
    }

    pub(super) fn raft_listen(&self) -> &Endpoint {
        self.raft_listen.as_ref().unwrap_or(&self.raft)
    }

    /// Returns the address that `CLUSTER SLOTS` reports for this machine.
    pub(super) fn client_address(&self) -> Endpoint {
        let host = if is_wildcard(&self.listen) { &self.raft } else { &self.listen }.host();
        self.advertise.clone().unwrap_or_else(|| Endpoint::new(host, self.listen.port()))
    }

    pub(super) fn timeout(&self) -> Duration {
        Duration::from_millis(self.timeout_ms.into())
    }

    pub(super) fn node_options(&self) -> Result<NodeOptions> {
        let mut options = NodeOptions::default();
        // A restart reads the log of every shard since its checkpoint, so keep each part short.
        options.raft.snapshot_log_bytes = 8 << 20;
        options.raft.log_retention_bytes = 8 << 20;
        options.runtime.log_dir_bytes = 1 << 30;
        options.runtime.database_cache_bytes = u64::from(self.cache_mib) << 20;
        // A call holds at least one command, whose encoding adds a few bytes to each argument.
        options.max_call_bytes = 2 * crate::limits::MAX_MESSAGE_BYTES as u32;
        for pair in &self.set {
            options.set_pair(pair)?;
        }
        options.validate()?;
        Ok(options)
    }

    /// Reads the password, and raises the limit on open files as far as it can.
    pub(super) fn frontend_config(&self) -> Result<frontend::Config> {
        let password = self.password_file.as_ref().map(fs_err::read_to_string).transpose()?;
        let password = password.map(|text| text.trim_end_matches(['\r', '\n']).to_owned());
        if password.as_ref().is_some_and(|password| !(1..=512).contains(&password.len())) {
            return Err("the password must have 1 to 512 bytes".into());
        }
        // Clients must not take the descriptors that the storage needs.
        let reserved = RESERVED_FILES;
        let available = raise_file_limit(reserved + u64::from(self.max_clients));
        let max_clients = available.saturating_sub(reserved).min(self.max_clients.into());
        if max_clients == 0 {
            return Err(
                format!("raise `ulimit -n` from {available} to more than {reserved}").into()
            );
        }
        let memory_bytes = (self.client_memory_mib as usize) << 20;
        Ok(frontend::Config { password, max_clients: max_clients as usize, memory_bytes })
    }
}

/// Returns the limit on open files, after trying to raise it to `wanted`.
fn raise_file_limit(wanted: u64) -> u64 {
    let Rlimit { current, maximum } = getrlimit(Resource::Nofile);
    let (current, raised) = (current.unwrap_or(u64::MAX), wanted.min(maximum.unwrap_or(u64::MAX)));
    let raise = || setrlimit(Resource::Nofile, Rlimit { current: Some(raised), maximum }).is_ok();
    if raised > current && raise() { raised } else { current }
}

fn is_wildcard(address: &Endpoint) -> bool {
    address.to_string().parse().is_ok_and(|it: SocketAddr| it.ip().is_unspecified())
}

fn is_loopback(address: &Endpoint) -> Result<bool> {
    let resolved = address.to_string().to_socket_addrs();
    let mut resolved = resolved.map_err(|error| format!("cannot resolve {address}: {error}"))?;
    Ok(resolved.all(|it| it.ip().is_loopback()))
}
