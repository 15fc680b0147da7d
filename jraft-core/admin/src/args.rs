//! Command-line arguments and help texts.

use std::num::NonZeroUsize;
use std::path::PathBuf;
use std::time::Duration;

use clap::builder::FalseyValueParser;
use clap::error::{ContextKind, ErrorKind};
use clap::{Arg, CommandFactory, FromArgMatches, Parser, Subcommand};
use jraft_core::cli::TlsArgs;
use jraft_core::members::{Endpoint, ParseError};
use jraft_core::option::{RpcProtocol, RuntimeOptions};
use jraft_core::{Configuration, GroupId, PeerId, Runtime};

use crate::admin::GroupChoice;
use crate::cluster::ClusterCommand;
use crate::paths::local_path;
use crate::place::{Place, place};
use crate::secret::SecretCommand;
use crate::typed::parse_duration;

const MAX_WAIT: Duration = Duration::from_secs(86_400);

/// Administer a sharded cluster, or Raft groups of jraft or SOFAJRaft nodes
///
/// The command finds all processes from those in PEERS, of which one that is up is enough.
/// SOFAJRaft cannot list its groups, so it needs --group.
#[derive(Parser, Debug)]
#[command(name = "jraft-admin", version, after_help = EXAMPLES)]
// The machines share these arguments, and must not start with the certificate of an operator's
// shell. Only this program therefore reads them from the environment.
#[command(mut_arg("credential", |arg| arg.env("JRAFT_CREDENTIAL")))]
#[command(mut_arg("cert", |arg| arg.env("JRAFT_CERT")))]
#[command(mut_arg("key", |arg| arg.env("JRAFT_KEY")))]
#[command(mut_arg("ca", |arg| arg.env("JRAFT_CA")))]
#[command(mut_arg("server_name", |arg| arg.env("JRAFT_SERVER_NAME")))]
pub(crate) struct Args {
    /// Some or all of the processes: host:port,host:port,host:port. Required unless the command
    /// works on local files [env: JRAFT_PEERS]
    #[arg(value_parser = parse_peers)]
    pub(crate) peers: Option<Configuration>,
    #[command(subcommand)]
    pub(crate) command: Command,
    /// Apply the command to this group; in a cluster, a shard number or `placement`. Required from
    /// `leader` to `transfer`, and for `sql`; `replace` and `reset-peers` need this or --all
    /// [default: all groups]
    #[arg(long, short, global = true, value_name = "NAME")]
    pub(crate) group: Option<GroupChoice>,
    /// Apply `replace` or `reset-peers` to all groups
    #[arg(long, global = true)]
    all: bool,
    /// Print the result as one line of JSON
    #[arg(long, global = true)]
    pub(crate) json: bool,
    /// How long to wait for a membership change or snapshot, for `status` or `can-restart` to
    /// succeed, or for a leader after `reset-peers` (at most 30 s, or 30 election timeouts). If
    /// this time expires, the operation is not cancelled [default: one day, and no wait for
    /// `status` and `can-restart`]
    #[arg(long, global = true, value_name = "SECONDS", value_parser = parse_wait)]
    wait: Option<Duration>,
    /// Connect with gRPC instead of bolt: for nodes with rpc_protocol=grpc, and for SOFAJRaft with
    /// rpc-grpc-impl
    #[arg(long, global = true, env = "JRAFT_GRPC", value_parser = FalseyValueParser::new())]
    grpc: bool,
    #[command(flatten)]
    pub(crate) tls: TlsArgs,
}

impl Args {
    /// Parses the command line, and exits with 2 if it is invalid.
    pub(crate) fn parse_or_exit() -> Self {
        let matches = Self::command().mut_args(without_overridden_variable).try_get_matches();
        let parsed = matches.and_then(|matches| Self::from_arg_matches(&matches));
        let mut args = parsed.unwrap_or_else(|error| explain_error(error).exit());
        if args.peers.is_none() && !args.command.is_local() {
            args.peers = peers_from_environment();
        }
        let problem = match (&args.command, &args.group) {
            #[cfg(feature = "sqlite")]
            (Command::Sqlite(_), group) if group.is_some() || args.peers.is_some() => {
                "this command works on local files: omit PEERS and `--group`"
            }
            (Command::Completions { .. }, _) => return args,
            (command, _) if command.is_local() => match args.peers {
                Some(_) => "this command works on local files: omit PEERS",
                None => return args,
            },
            (Command::Backup(_), _) if args.peers.is_none() => {
                "write <PEERS> before the command, or name a stopped data directory with `--from`"
            }
            _ if args.peers.is_none() => {
                "write <PEERS> before the command, or set JRAFT_PEERS: host:port,host:port"
            }
            (_, Some(_)) if args.all => "write either `--group NAME` or `--all`",
            (Command::Cluster(_), Some(_)) => "this command applies to all shards: omit `--group`",
            (Command::OneGroup(_) | Command::Sql(_), None) => {
                "this command applies to one group: add `--group NAME`; `groups` lists the names"
            }
            (Command::Replace { .. } | Command::ResetPeers { .. }, None) if !args.all => {
                "this command changes members: add `--group NAME` or `--all`"
            }
            _ => return args,
        };
        Self::command().error(ErrorKind::MissingRequiredArgument, problem).exit()
    }

    /// Creates a runtime with the protocol and the certificate that the arguments select.
    pub(crate) fn runtime(&self) -> jraft_cluster::Result<Runtime> {
        let mut options = RuntimeOptions::default();
        if self.grpc {
            options.rpc_protocol = RpcProtocol::Grpc;
        }
        // An archiver must be able to receive any entry that the members accept.
        #[cfg(feature = "object-store")]
        if matches!(self.command, Command::Archive(_)) {
            options.max_frame_bytes = i32::MAX;
        }
        let runtime = self.tls.runtime_builder().options(options);
        Ok(match self.command {
            Command::Dashboard { insecure: true, .. } => runtime.insecure().build()?,
            _ => runtime.build()?,
        })
    }

    /// Returns how long to wait for a membership change or snapshot (`--wait`).
    pub(crate) fn operation_timeout(&self) -> Duration {
        self.wait.unwrap_or(MAX_WAIT)
    }

    /// Returns how long `status` and `can-restart` wait.
    pub(crate) fn health_wait(&self) -> Duration {
        self.wait.unwrap_or_default()
    }
}

#[derive(Subcommand, Debug)]
pub(crate) enum Command {
    /// Show whether everything serves, and what is wrong. Exits with 0 only if all is healthy
    #[command(long_about = STATUS)]
    Status,
    /// Create a group, once, on the members that were started with seeds
    #[command(long_about = INIT)]
    Init {
        /// Wait for exactly this many members. Required if a seed is a name of several members
        #[arg(long, value_name = "N")]
        members: Option<NonZeroUsize>,
    },
    #[command(flatten)]
    Secret(SecretCommand),
    /// Check that a process can be stopped without the loss of a quorum
    #[command(long_about = CAN_RESTART)]
    CanRestart {
        /// The Raft address of the process [default: any one process]
        #[arg(env = "JRAFT_MACHINE")]
        address: Option<Endpoint>,
    },
    /// List the groups, with the leader, members and problems of each
    #[command(long_about = GROUPS)]
    Groups(Filter),
    /// Explain why leaders changed, or why there is no leader
    #[command(long_about = WHY)]
    Why(WhyArgs),
    /// Show replication lag and latencies, or the busiest groups, refreshed every second
    #[command(long_about = TOP)]
    Top {
        /// Sample for one second, print the result and exit
        #[arg(long)]
        once: bool,
    },
    /// Serve the status page from this machine
    #[command(long_about = DASHBOARD)]
    Dashboard {
        /// The address to listen on; port 0 picks a free port
        #[arg(long, value_name = "ADDRESS", default_value = "127.0.0.1:0")]
        listen: String,
        /// Listen on other than a loopback address. Anyone who can reach it can then read the page
        #[arg(long)]
        insecure: bool,
    },
    /// Create, shrink, back up and recover a sharded cluster, such as jraft-kv
    #[command(subcommand)]
    Cluster(ClusterCommand),
    #[command(flatten)]
    OneGroup(GroupCommand),
    /// Replace a voter, or with --all a process in all of its groups. Safe to retry
    #[command(long_about = REPLACE)]
    Replace {
        /// The member to remove; it may be down
        old: PeerId,
        /// The member to add. Start it first, without an initial configuration
        #[arg(value_parser = parse_peer)]
        new: PeerId,
    },
    /// Save a group or a sharded cluster to a directory or a bucket, running or stopped
    #[command(long_about = crate::backup::HELP)]
    Backup(crate::backup::BackupArgs),
    /// Check that a backup is complete and intact. Needs no PEERS
    ///
    /// Reads every file, and compares its size and checksum with those recorded in the backup.
    VerifyBackup {
        /// The backup: a directory, or s3://BUCKET/PREFIX
        #[arg(value_parser = place())]
        dir: Place,
    },
    /// Copy a backup to or from a bucket, and verify the copy. Needs no PEERS
    #[cfg(feature = "object-store")]
    #[command(long_about = crate::copy::HELP)]
    CopyBackup(crate::copy::CopyArgs),
    /// Keep every write of a group or a cluster, and restore any second
    #[cfg(feature = "object-store")]
    #[command(subcommand, long_about = crate::archive::HELP)]
    Archive(crate::archive::ArchiveCommand),
    /// Save a snapshot of each group on one of its members; exit with 1 if a group has none, or
    /// one that may lack acknowledged writes
    ///
    /// A node keeps the snapshot for an hour, unless it stops or gets this command again. Its disk
    /// needs room for a copy of the state. For a backup, prefer the command `backup`.
    ///
    /// A group whose state is in a database (a StoredApp) saves only a checkpoint, which lets it
    /// compact its log but holds no data. The command then exits with 1.
    Snapshot {
        /// The processes that may save snapshots: host:port,host:port [default: all]
        #[arg(value_name = "PROCESSES", value_parser = parse_peers)]
        on: Option<Configuration>,
    },
    /// Check that the members of each group have the same state, by comparing hashes, and that
    /// their indexes are intact. Hashing briefly pauses each state machine
    CheckHash,
    /// Query or correct the SQLite database of a group or a shard
    #[command(long_about = crate::sql::HELP)]
    Sql(crate::sql::SqlArgs),
    /// Spread the leaders evenly over the healthy processes
    Rebalance {
        /// Only these groups, which may run on SOFAJRaft. PEERS must contain a member of each
        groups: Vec<GroupId>,
    },
    /// Force new configurations after permanent quorum loss. Unsafe: committed writes may be lost
    #[command(long_about = RESET_PEERS)]
    ResetPeers {
        /// All surviving members: host:port,host:port
        #[arg(value_parser = parse_peers)]
        survivors: Configuration,
        /// Do not ask for confirmation
        #[arg(long)]
        yes: bool,
    },
    #[cfg(feature = "sqlite")]
    #[command(flatten)]
    Sqlite(crate::sqlite::SqliteCommand),
    /// Print a script that completes commands and options in a shell. Needs no PEERS
    #[command(long_about = COMPLETIONS)]
    Completions {
        /// The shell
        shell: clap_complete::Shell,
    },
}

impl Command {
    /// Returns whether the command changes the members of groups.
    pub(crate) const fn changes_members(&self) -> bool {
        use GroupCommand::{Leader, Learners, Peers, Transfer};
        match self {
            Self::OneGroup(command) => {
                !matches!(command, Leader | Peers { .. } | Learners { .. } | Transfer { .. })
            }
            command => matches!(command, Self::Replace { .. } | Self::ResetPeers { .. }),
        }
    }

    /// Returns whether `--group` refers to what is in an archive, and not to a running group.
    pub(crate) const fn reads_archive(&self) -> bool {
        match self {
            #[cfg(feature = "object-store")]
            Self::Archive(command) => command.is_local(),
            _ => false,
        }
    }

    /// Returns whether the command contacts no process.
    pub(crate) const fn is_local(&self) -> bool {
        match self {
            #[cfg(feature = "sqlite")]
            Self::Sqlite(_) => true,
            #[cfg(feature = "object-store")]
            Self::CopyBackup(_) => true,
            command if command.reads_archive() => true,
            Self::Completions { .. } | Self::Secret(_) => true,
            Self::Backup(args) => !args.from.is_empty(),
            Self::VerifyBackup { .. } | Self::Cluster(ClusterCommand::Readdress { .. }) => true,
            _ => false,
        }
    }
}

// The commands that need `--group`.
#[derive(Subcommand, Debug)]
pub(crate) enum GroupCommand {
    /// Print the leader
    Leader,
    /// List the voters
    Peers {
        /// List only the voters that responded to the leader recently
        #[arg(long)]
        alive: bool,
    },
    /// List the learners (non-voting members)
    Learners {
        /// List only the learners that responded to the leader recently
        #[arg(long)]
        alive: bool,
    },
    /// Add a voter. Start its node first, with an empty configuration. One with seeds adds itself
    Add {
        /// The new voter
        #[arg(value_parser = parse_peer)]
        peer: PeerId,
    },
    /// Remove a voter. Stop its node afterwards
    Remove {
        /// The voter to remove
        peer: PeerId,
    },
    /// Replace the set of voters in one membership change. If the leader is a SOFAJRaft node, the
    /// change also removes all learners
    Change {
        /// All voters after the change: host:port,host:port,host:port
        #[arg(value_parser = parse_peers)]
        voters: Configuration,
        /// Do not ask for confirmation, even if the change lowers the failure tolerance
        #[arg(long)]
        yes: bool,
    },
    /// Add a learner
    AddLearner {
        /// The new learner
        #[arg(value_parser = parse_peer)]
        peer: PeerId,
    },
    /// Remove a learner
    RemoveLearner {
        /// The learner to remove
        peer: PeerId,
    },
    /// Promote a learner to voter: remove it, then add it as a voter. If the command is
    /// interrupted, run it again or finish with `add`
    Promote {
        /// The learner to promote
        peer: PeerId,
    },
    /// Transfer leadership
    Transfer {
        /// The new leader, or `best` for the most up-to-date follower
        to: TransferTarget,
    },
}

// Selects the groups to list.
#[derive(clap::Args, Debug)]
pub(crate) struct Filter {
    /// List only the groups that have a problem
    #[arg(long)]
    pub(crate) unhealthy: bool,
    /// List only the groups of which this process is a member
    #[arg(long, value_name = "ADDRESS")]
    pub(crate) on: Option<Endpoint>,
}

#[derive(clap::Args, Debug)]
pub(crate) struct WhyArgs {
    /// Explain the last N leader changes of each group
    #[arg(long, value_name = "N", default_value_t = 1)]
    pub(crate) last: usize,
    /// Explain all leader changes in this period, such as 90s, 15m, 12h or 7d
    #[arg(long, value_name = "DURATION", conflicts_with = "last")]
    #[arg(value_parser = parse_duration)]
    pub(crate) since: Option<Duration>,
    /// Print the flight recorder events of one group in causal order
    #[arg(long)]
    pub(crate) timeline: bool,
    /// Read these flight recorder dumps instead of querying the members. Nodes write dumps to
    /// `recorder/` in their data directory
    #[arg(long, value_name = "FILE", num_args = 1..)]
    #[arg(value_parser = local_path())]
    pub(crate) file: Vec<PathBuf>,
}

#[expect(clippy::disallowed_methods, reason = "a program reads its own environment")]
fn peers_from_environment() -> Option<Configuration> {
    let text = std::env::var("JRAFT_PEERS").ok().filter(|text| !text.is_empty())?;
    let invalid =
        |error| Args::command().error(ErrorKind::InvalidValue, format!("JRAFT_PEERS: {error}"));
    Some(parse_peers(&text).unwrap_or_else(|error| invalid(error).exit()))
}

/// Lets a flag for one kind of TLS identity override the environment variables of the other kinds.
fn without_overridden_variable(arg: Arg) -> Arg {
    const KINDS: [&[&str]; 3] =
        [&["secret"], &["credential"], &["cert", "key", "ca", "server_name"]];
    let is_chosen = |kind: &[&str]| {
        let flag = format!("--{}", kind[0]);
        std::env::args_os().any(|word| word.to_string_lossy().split('=').next() == Some(&flag))
    };
    let own_kind = KINDS.into_iter().find(|kind| kind.contains(&arg.get_id().as_str()));
    let is_overridden =
        own_kind.is_some_and(|own| !is_chosen(own)) && KINDS.into_iter().any(is_chosen);
    if is_overridden { arg.env(None) } else { arg }
}

/// Improves the error for a mistyped command, which is taken for PEERS if those are omitted.
fn explain_error(error: clap::Error) -> clap::Error {
    let Some(word) = std::env::args_os().nth(1).filter(|_| error.use_stderr()) else {
        return error;
    };
    let word = word.to_string_lossy();
    if Command::has_subcommand(&word) {
        return error;
    }
    if ClusterCommand::has_subcommand(&word) {
        return Args::command()
            .error(ErrorKind::InvalidSubcommand, format!("write `cluster {word}`"));
    }
    match Args::try_parse_from(["jraft-admin", "host:1", &word]) {
        Err(retry) if retry.get(ContextKind::SuggestedSubcommand).is_some() => retry,
        _ => error,
    }
}

fn parse_wait(text: &str) -> Result<Duration, &'static str> {
    parse_duration(text)
        .ok()
        .filter(|time| !time.is_zero() && *time <= MAX_WAIT)
        .ok_or("expected 1 to 86400 seconds, or a duration such as 10m")
}

fn parse_peer(text: &str) -> Result<PeerId, ParseError> {
    text.parse().and_then(PeerId::validate_port)
}

fn parse_peers(text: &str) -> Result<Configuration, ParseError> {
    text.parse().and_then(Configuration::validate_ports)
}

/// The target of a leadership transfer. With `None`, the leader chooses.
#[derive(Clone, Debug)]
pub(crate) struct TransferTarget(pub(crate) Option<PeerId>);

impl std::str::FromStr for TransferTarget {
    type Err = ParseError;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        let target = if text == "best" { None } else { Some(parse_peer(text)?) };
        Ok(Self(target))
    }
}

const STATUS: &str = "\
Show whether everything serves, and what is wrong. Exits with 0 only if all is healthy

The first line is the verdict:

  Healthy       everything serves, and the next failure can be survived
  At risk       everything serves, but something needs repair
  Unavailable   some calls cannot succeed
  Inconsistent  replicas disagree, so some calls may return wrong results

It starts with `Incomplete` if the known groups are healthy, but an address in PEERS does not respond.
With `--wait`, the command waits until all is healthy and no upgrade is in progress.

Each problem follows, with what to do about it. Then come the members of one group, the processes of
several, or the machines of a cluster, and the slowest recent calls. In a cluster, `--group 3` shows
the replicas of shard 3. `--json` has the same fields for all of them.

The status page and the metrics show the same verdict. To pace a rolling restart, use `can-restart`.";

const INIT: &str = "\
Create a group, once, on the members that were started with seeds

Members with seeds never create a group by themselves, so that one with an empty disk cannot start a
second one. Start them all, and then run:

  jraft-admin 127.0.0.1:8081 init

The first members are those in PEERS and their seeds. Any other member then joins by itself. The
command waits up to 20 s for all seeds, and refuses if one of them has the group or does not respond.

If the seed is one DNS name for all members, such as a headless service, DNS may not list all of them
yet. State their number, and the command waits up to 60 s for exactly that many:

  jraft-admin notes.example:8081 init --members 3

Without --group, it creates each group for which those processes wait. For a sharded cluster, use
`cluster init`.";

const CAN_RESTART: &str = "\
Check that a process can be stopped without the loss of a quorum

Run this before each step of a rolling restart:

  for host in a b c; do
    jraft-admin can-restart $host:8081 --wait 600 && ssh $host systemctl restart myapp || break
  done

It exits with 1 while a group needs the process, because another member is down or catching up. It
ignores the problems that a restart does not worsen, such as a failed migration. It reserves nothing,
so restart only one process at a time.";

const COMPLETIONS: &str = "\
Print a script that completes commands and options in a shell. Needs no PEERS

  source <(jraft-admin completions bash)      in ~/.bashrc
  source <(jraft-admin completions zsh)       in ~/.zshrc
  jraft-admin completions fish | source       in ~/.config/fish/config.fish";

const GROUPS: &str = "\
List the groups, with the leader, members and problems of each

  jraft-admin $PEERS groups --unhealthy
  jraft-admin $PEERS groups --on 127.0.0.1:8083       the groups that its replacement must start
  jraft-admin $PEERS groups --json | jq -r '.groups[].group'

TOLERANCE is the number of further voters that can fail.";

const REPLACE: &str = "\
Replace a voter, or with --all a process in all of its groups. Safe to retry

A voter is replaced in one membership change, after the new voter has caught up. For all groups:

  1. jraft-admin $PEERS groups --on OLD          lists the groups
  2. start them on NEW, without an initial configuration
  3. jraft-admin $PEERS --all replace OLD NEW
  4. jraft-admin $PEERS rebalance                gives NEW its share of the leaders

Sixteen groups change at a time, and each keeps serving. A group that fails does not stop the others.
Run the command again to continue with the groups that remain.";

const WHY: &str = "\
Explain why leaders changed, or why there is no leader

  jraft-admin $PEERS why                  the last change
  jraft-admin $PEERS why --since 12h      all changes in the last 12 hours

If the group has no leader now, that is explained first. Each explanation gives the cause, the
records that support it, and the section of docs/tasks/leader-changes.md with the remedy.
Times are in UTC.
They are corrected for the offset between each member's clock and this machine's. For
several groups, each cause is shown once, with the number of groups and the latest example.

The command queries the flight recorder of every member, which holds its last 1024 events about
leaders, membership and disks (fewer in a process with over 16 groups). A restart clears a member's
recorder, but the records of the other members may suffice.

Exit status:
  0  the cause was found
  1  a member returned no records, so there may be another cause
  3  the cause of at least one event could not be determined";

const TOP: &str = "\
Show replication lag and latencies, or the busiest groups, refreshed every second

For one group, the first line shows the leader and how many failures the group tolerates. Warnings
appear below the affected member.

  LAG           entries by which the member trails the leader's log
  LAST CONTACT  time since its last response to the leader
  ROUND TRIP    network round-trip time from the leader
  FSYNC p99     latency of a log fsync
  APPLY p99     time for the state machine to apply a batch

Exit status with --once: 0 if all groups are healthy, 1 otherwise.";

const DASHBOARD: &str = "\
Serve the status page from this machine

Prints the URL of the page. To open it from another machine, choose a port and forward it:
  jraft-admin $PEERS dashboard --listen 127.0.0.1:9000
  ssh -L 9000:127.0.0.1:9000 THIS_MACHINE         then open http://127.0.0.1:9000";

const RESET_PEERS: &str = "\
Force new configurations after permanent quorum loss. Unsafe: committed writes may be lost

A group without a quorum cannot commit entries, including membership changes. This command sets its
voters without consensus, removes its learners, and waits for a leader. All SURVIVORS must be running,
and all other voters must be stopped.

With --group, the voters become exactly SURVIVORS. The command is rejected if a quorum still follows
a leader; use `change` then.

With --all, it changes each group whose surviving voters with data are too few for a quorum, and
keeps the voters that are among SURVIVORS. Use `replace` for the other groups. Include processes that
were restarted with empty disks. A group with no member among SURVIVORS is not found.

Writes that were stored only on the missing members are lost, even if they were acknowledged. If
those members are still running and elect a leader, the group splits in two, so make sure that they
cannot return. Afterwards, add new members with `add`.";

const EXAMPLES: &str = "\
Exit status:
  0  success for all groups
  1  rejected for some group, no leader, an unhealthy member (`status`, `top`, `rebalance`), missing
     records (`why`), or an unreachable process that may host further groups
  2  invalid arguments
  3  outcome unknown: the change may have taken effect or still be in progress; check `peers`.
     For `why`: the cause is unknown

Examples:
  export JRAFT_PEERS=127.0.0.1:8081,127.0.0.1:8082,127.0.0.1:8083
  jraft-admin new-secret jraft.secret                  (for members on other hosts)
  export JRAFT_SECRET_FILE=jraft.secret                (or JRAFT_CREDENTIAL=admin.pem)
  jraft-admin init                                     (create a group, once)
  jraft-admin status                                   (find what is wrong)
  jraft-admin why --since 15m                          (explain the last elections)
  jraft-admin top
  jraft-admin can-restart 127.0.0.1:8082 --wait 600    (before each restart)
  jraft-admin cluster init --shards 16                 (create a sharded cluster)
  jraft-admin groups --unhealthy                       (one line per group)
  jraft-admin rebalance                                (after a restart)
  jraft-admin backup ./monday                          (a group or a whole cluster)
  jraft-admin archive run s3://bucket/notes --keep 14d (to restore any second)
  jraft-admin -g counter status                        (one of many groups)
  jraft-admin -g counter transfer best                 (before stopping the leader)
  jraft-admin -g counter add 127.0.0.1:8084
  jraft-admin -g counter peers --alive --json
  jraft-admin --all replace 127.0.0.1:8083 127.0.0.1:8084    (8083 has failed)
  jraft-admin --all reset-peers 127.0.0.1:8081               (the other two are lost)";
