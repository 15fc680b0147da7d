//! Command-line arguments of `jraft-bench`.

use std::path::PathBuf;

use clap::{CommandFactory, FromArgMatches, Parser, Subcommand, ValueEnum};
use jraft_core::cli::TlsArgs;
use jraft_core::{Configuration, GroupId, NodeOptions, PeerId};
use jraft_example::protocol::ProtocolArgs;
use jraft_example::settings::{Settings, SettingsError, parse_member, parse_members};

use crate::app::AppArgs;
use crate::app::worker::WorkerArgs;

#[derive(Subcommand)]
pub(crate) enum Mode {
    /// Measure the calls of an App on the leader, on a follower, on all members and from a remote
    /// client
    App(AppArgs),
    /// Run one process of `app`
    #[command(hide = true)]
    Worker(WorkerArgs),
    #[command(skip)]
    Member(Box<BenchArgs>),
}

impl Mode {
    /// Parses the command line. Exits if it is invalid.
    pub(crate) fn parse() -> Self {
        // The TLS arguments are global, but the subcommands do not support them.
        let member = BenchArgs::command().mut_args(|argument| argument.global(false));
        let command = Self::augment_subcommands(member).subcommand_negates_reqs(true);
        let matches = command.args_conflicts_with_subcommands(true).get_matches();
        let mode = match matches.subcommand() {
            Some(_) => Self::from_arg_matches(&matches),
            None => BenchArgs::from_arg_matches(&matches).map(Box::new).map(Self::Member),
        };
        mode.unwrap_or_else(|error| error.exit())
    }
}

/// Measure the throughput and latency of jraft
///
/// `jraft-bench app` starts a group and measures the calls that an application makes.
///
/// Without a subcommand, run one member of a group that measures `Node::apply`. Start one process
/// per peer. The leader generates load and prints one line of JSON. On SIGTERM, each process prints
/// the number of applied entries, and a CRC-32 computed over their payloads in log order.
#[derive(Parser, Clone, Debug)]
#[command(name = "jraft-bench", version, after_help = EXAMPLES)]
pub(crate) struct BenchArgs {
    /// Address of this process: host:port
    #[arg(long = "self", value_name = "PEER", value_parser = parse_member)]
    pub(crate) me: PeerId,
    /// All members, including this one
    #[arg(long, value_parser = parse_members)]
    pub(crate) peers: Configuration,
    /// Data directory; each process needs its own
    #[arg(long, value_name = "DIR")]
    pub(crate) data: PathBuf,
    /// Durability of the log
    #[arg(long, value_enum)]
    pub(crate) sync: SyncMode,
    /// Warm-up before the measurement, in seconds
    #[arg(long, default_value_t = 5)]
    pub(crate) warmup: u64,
    /// Duration of the measurement, in seconds; 0 disables the load
    #[arg(long, default_value_t = 10)]
    pub(crate) seconds: u64,
    /// End the measurement once it has at least this many commits, instead of after --seconds.
    /// Commits during the warm-up do not count. If you pass a --snapshot-secs other than 0, the
    /// measurement also lasts until a proposal has committed during a snapshot
    #[arg(long, value_name = "N", conflicts_with = "seconds", value_parser = clap::value_parser!(u64).range(1..))]
    pub(crate) commits: Option<u64>,
    /// End the measurement early once this file exists
    #[arg(long, value_name = "FILE")]
    pub(crate) stop_trigger: Option<PathBuf>,
    /// Maximum number of proposals in flight
    #[arg(long, default_value_t = 64, value_parser = clap::value_parser!(u32).range(1..=1_000_000))]
    pub(crate) inflight: u32,
    /// Proposal size in bytes. The payload is an 8-byte big-endian sequence number, truncated or
    /// zero-padded to this size
    #[arg(long, default_value_t = 16, value_parser = clap::value_parser!(u32).range(0..=33_554_432))]
    pub(crate) payload: u32,
    /// Maximum proposals per second. Latency is then measured from each proposal's scheduled time
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u32).range(1..=100_000_000))]
    pub(crate) rate: Option<u32>,
    /// Snapshot interval; with 0, only the log size triggers snapshots [default: 3600]
    #[arg(long, value_name = "SECONDS")]
    pub(crate) snapshot_secs: Option<u32>,
    /// Minimum number of applied entries between snapshots
    #[arg(long, value_name = "ENTRIES")]
    pub(crate) snapshot_margin: Option<u32>,
    /// Add a file of this size to each snapshot
    #[arg(long, value_name = "MIB", default_value_t = 0, value_parser = clap::value_parser!(u32).range(0..=1_048_576))]
    pub(crate) state_mib: u32,
    /// Group name
    #[arg(long, default_value = "bench")]
    pub(crate) group: GroupId,
    /// Number of groups: GROUP, GROUP-1 and so on. Each has its own load and lines of output
    #[arg(long, value_name = "N", default_value_t = 1, value_parser = clap::value_parser!(u16).range(1..))]
    pub(crate) groups: u16,
    /// Interval at which to issue a read and to print the number of applied entries; 0 disables
    /// both
    #[arg(long, value_name = "MS", default_value_t = 0)]
    pub(crate) progress_ms: u64,
    /// Without TLS, listen on other than loopback addresses
    #[arg(long)]
    pub(crate) insecure: bool,
    /// TLS arguments.
    #[command(flatten)]
    pub(crate) tls: TlsArgs,
    #[command(flatten)]
    protocol: ProtocolArgs,
    /// Exchange an application request with each member, and log the result. Java members need gRPC
    #[arg(long, value_name = "BOOL", default_value_t = false, action = clap::ArgAction::Set)]
    pub(crate) check_requests: bool,
    /// Node options.
    #[command(flatten)]
    pub(crate) settings: Settings,
}

/// Durability of the log.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub(crate) enum SyncMode {
    /// On disk, with fsync before acknowledging.
    True,
    /// On disk, without fsync.
    False,
    /// In memory only.
    Memory,
}

impl BenchArgs {
    /// Returns the node options.
    pub(crate) fn options(&self) -> Result<NodeOptions, SettingsError> {
        let mut base = NodeOptions::default();
        base.raft.sync = self.sync != SyncMode::False;
        if let Some(seconds) = self.snapshot_secs {
            base.snapshot_interval_secs = seconds.into();
        }
        if let Some(entries) = self.snapshot_margin {
            base.snapshot_log_index_margin = entries.into();
        }
        self.protocol.apply_to(&mut base.runtime);
        self.settings.apply_to(base)
    }
}

const EXAMPLES: &str = "\
Example: measure writes on each kind of member and from a client (see `jraft-bench app --help`)
  jraft-bench app

Example: run three local processes for 10 seconds, with 64 proposals of 16 bytes in flight
  P=127.0.0.1:9081,127.0.0.1:9082,127.0.0.1:9083
  for i in 1 2 3; do
    jraft-bench --self 127.0.0.1:908$i --peers $P --data /tmp/bench/$i --sync true --inflight 64 --payload 16 &
  done
  sleep 20; kill %1 %2 %3; wait";
