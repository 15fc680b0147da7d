//! What `jraft-bench` can be told.

use std::path::PathBuf;

use clap::{Parser, ValueEnum};
use jraft_core::members::{Configuration, GroupId};
use jraft_core::option::ApplyMode;
use jraft_core::{NodeOptions, PeerId};
use jraft_example::certificates::Certificates;
use jraft_example::settings::{Settings, SettingsError, member, members};

/// One of the processes of a group under benchmark
///
/// Start one for each peer. The leader keeps proposals open for a while and prints one line of JSON; on SIGTERM each
/// process prints how many entries it applied and the CRC-32 of their bytes in order.
#[derive(Parser, Clone, Debug)]
#[command(name = "jraft-bench", version, after_help = EXAMPLES)]
pub(crate) struct BenchArgs {
    /// This process: host:port
    #[arg(long = "self", value_name = "PEER", value_parser = member)]
    pub(crate) me: PeerId,
    /// All processes, this one included
    #[arg(long, value_parser = members)]
    pub(crate) peers: Configuration,
    /// Where the log goes; each process needs a folder of its own
    #[arg(long, value_name = "DIR")]
    pub(crate) data: PathBuf,
    /// Sync the log, only write it, or keep it in memory
    #[arg(long, value_enum)]
    pub(crate) sync: Sync,
    /// Seconds of load before the measurement
    #[arg(long, default_value_t = 5)]
    pub(crate) warmup: u64,
    /// Seconds of measurement; 0: no load at all
    #[arg(long, default_value_t = 10)]
    pub(crate) seconds: u64,
    /// How many proposals and reads the leader keeps open
    #[arg(long, default_value_t = 64, value_parser = clap::value_parser!(u32).range(1..=1_000_000))]
    pub(crate) inflight: u32,
    /// So many of 100 operations are linearizable reads without an entry in the log
    #[arg(long, value_name = "PERCENT", default_value_t = 0, value_parser = clap::value_parser!(u8).range(0..=100))]
    pub(crate) reads: u8,
    /// Bytes of a proposal: its number, 8 bytes big-endian, cut or padded with zeros
    #[arg(long, default_value_t = 16, value_parser = clap::value_parser!(u32).range(0..=33_554_432))]
    pub(crate) payload: u32,
    /// The most proposals per second. Latencies then count from the moment at which a proposal was due
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u32).range(1..=100_000_000))]
    pub(crate) rate: Option<u32>,
    /// Save a snapshot every so many seconds; 0: only when the log has grown enough. Default: 3600
    #[arg(long, value_name = "SECONDS")]
    pub(crate) snapshot_secs: Option<u32>,
    /// Save no snapshot before so many entries were applied since the last one
    #[arg(long, value_name = "ENTRIES")]
    pub(crate) snapshot_margin: Option<u32>,
    /// Make each snapshot larger, by a file of so many MiB
    #[arg(long, value_name = "MIB", default_value_t = 0, value_parser = clap::value_parser!(u32).range(0..=1_048_576))]
    pub(crate) state_mib: u32,
    /// The name of the group
    #[arg(long, default_value = "bench")]
    pub(crate) group: GroupId,
    /// Apply on a thread of its own, or on the loop of the node
    #[arg(long, value_enum, default_value_t = Apply::Thread)]
    pub(crate) apply: Apply,
    /// Read and log how many entries are applied, every so many milliseconds; 0: never
    #[arg(long, value_name = "MS", default_value_t = 0)]
    pub(crate) progress_ms: u64,
    /// Its certificates.
    #[command(flatten)]
    pub(crate) certificates: Certificates,
    /// Further options.
    #[command(flatten)]
    pub(crate) settings: Settings,
}

/// What becomes of the log.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub(crate) enum Sync {
    /// On the disk, and synced before it counts.
    True,
    /// On the disk, not synced.
    False,
    /// In memory only.
    Memory,
}

/// Where the state machine runs.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub(crate) enum Apply {
    /// On a thread of its own.
    Thread,
    /// On the loop of the node.
    Inline,
}

impl BenchArgs {
    /// The options of the node.
    pub(crate) fn options(&self) -> Result<NodeOptions, SettingsError> {
        let mut base = NodeOptions::default();
        base.raft.sync = self.sync != Sync::False;
        base.apply_mode = match self.apply {
            Apply::Thread => ApplyMode::Thread,
            Apply::Inline => ApplyMode::Inline,
        };
        if let Some(seconds) = self.snapshot_secs {
            base.snapshot_interval_secs = seconds.into();
        }
        if let Some(entries) = self.snapshot_margin {
            base.snapshot_log_index_margin = entries.into();
        }
        self.settings.apply_to(base)
    }
}

const EXAMPLES: &str = "\
Example: three processes on one machine, 64 proposals of 16 bytes, 10 seconds
  P=127.0.0.1:9081,127.0.0.1:9082,127.0.0.1:9083
  for i in 1 2 3; do
    jraft-bench --self 127.0.0.1:908$i --peers $P --data /tmp/bench/$i --sync true --inflight 64 --payload 16 &
  done
  sleep 20; kill %1 %2 %3; wait";
