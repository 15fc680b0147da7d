//! Command-line arguments and help texts.

use std::path::PathBuf;
use std::time::Duration;

use clap::{Parser, Subcommand};
use jraft_core::members::ParseError;
use jraft_core::{Configuration, GroupId, PeerId, Runtime, StartError, TlsFiles};

/// How long a query waits for a leader.
pub(crate) const QUERY_LEADER_TIMEOUT: Duration = Duration::from_secs(2);
/// How long a command that changes the group waits for a leader. Longer than for a query, because
/// the previous command may have triggered an election.
const CHANGE_LEADER_TIMEOUT: Duration = Duration::from_secs(5);
/// How long `reset-peers` waits for a leader. A member with priority 0 campaigns only after about
/// ten election timeouts.
const RESET_LEADER_TIMEOUT: Duration = Duration::from_secs(30);

/// Administer a Raft group of jraft or SOFAJRaft nodes: health, membership, leadership, snapshots
#[derive(Parser, Debug)]
#[command(name = "jraft-admin", version, override_usage = USAGE, after_help = EXAMPLES)]
pub(crate) struct Args {
    /// The group name
    pub(crate) group: GroupId,
    /// Some or all of the members: host:port,host:port,host:port
    #[arg(value_parser = parse_peers)]
    pub(crate) peers: Configuration,
    #[command(subcommand)]
    pub(crate) command: Command,
    #[command(flatten)]
    pub(crate) common: CommonArgs,
}

// The options of all commands.
#[derive(clap::Args, Debug)]
pub(crate) struct CommonArgs {
    /// Print the result as one line of JSON
    #[arg(long, global = true)]
    pub(crate) json: bool,
    /// How long to wait for a membership change or snapshot, or (at most 30 s) for a leader after
    /// `reset-peers`. If this time expires, the operation is not cancelled
    #[arg(long, global = true, value_name = "SECONDS", default_value_t = 86_400)]
    #[arg(value_parser = clap::value_parser!(u32).range(1..=86_400))]
    wait: u32,
    /// Connect over TLS with this client certificate (PEM)
    #[arg(long, global = true, value_name = "FILE", requires = "key", requires = "ca")]
    cert: Option<PathBuf>,
    /// The private key of the client certificate (PEM)
    #[arg(long, global = true, value_name = "FILE", requires = "cert")]
    key: Option<PathBuf>,
    /// The trusted CA certificates (PEM)
    #[arg(long, global = true, value_name = "FILE", requires = "cert")]
    ca: Option<PathBuf>,
    /// Verify server certificates against this name instead of the host name
    #[arg(long, global = true, value_name = "NAME", requires = "cert")]
    server_name: Option<String>,
    /// Connect only to nodes whose certificate contains this name; can be given more than once
    /// [default: any certificate issued by the CA]
    #[arg(long = "member", global = true, value_name = "NAME", requires = "cert")]
    member_names: Vec<String>,
}

impl CommonArgs {
    /// Returns how long to wait for a membership change or snapshot (`--wait`).
    pub(crate) fn operation_timeout(&self) -> Duration {
        Duration::from_secs(self.wait.into())
    }

    /// Returns how long `reset-peers` waits for a leader.
    pub(crate) fn election_wait(&self) -> Duration {
        self.operation_timeout().min(RESET_LEADER_TIMEOUT)
    }

    pub(crate) fn runtime(&self) -> Result<Runtime, StartError> {
        let (Some(cert), Some(key), Some(ca)) = (&self.cert, &self.key, &self.ca) else {
            return Runtime::new();
        };
        let files = TlsFiles::new(cert, key, ca).members(&self.member_names);
        let files = match &self.server_name {
            Some(name) => files.server_name(name),
            None => files,
        };
        Runtime::builder().tls(files).build()
    }
}

#[derive(Subcommand, Debug)]
pub(crate) enum Command {
    /// Show the role, log position and health of each member
    Status,
    /// Explain why the leader changed, or why there is no leader
    #[command(long_about = WHY)]
    Why(WhyArgs),
    /// Show replication lag and latencies of all members, refreshed every second
    #[command(long_about = TOP)]
    Top {
        /// Sample for one second, print the result and exit
        #[arg(long)]
        once: bool,
    },
    /// Serve the group's status page from this machine
    #[command(long_about = DASHBOARD)]
    Dashboard {
        /// The address to listen on; port 0 picks a free port
        #[arg(long, value_name = "ADDRESS", default_value = "127.0.0.1:0")]
        listen: String,
    },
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
    /// Add a voter. Start its node first, with an empty configuration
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
    /// Replace a voter in one membership change. Safe to retry
    Replace {
        /// The voter to remove; it may be down
        old: PeerId,
        /// The voter to add. Start its node first
        #[arg(value_parser = parse_peer)]
        new: PeerId,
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
    /// Save a snapshot on one node; exit with 1 if it may lack acknowledged writes
    ///
    /// The node keeps the snapshot for an hour, unless it stops or gets this command again.
    Snapshot {
        /// The node
        #[arg(value_parser = parse_peer)]
        peer: PeerId,
    },
    /// Check that all members have the same state, by comparing hashes. Hashing briefly pauses each
    /// state machine
    CheckHash,
    /// Spread the leaders of the named groups evenly over their members
    Rebalance {
        /// The other groups. PEERS must contain a member of each
        groups: Vec<GroupId>,
    },
    /// Force a new configuration after permanent quorum loss. Unsafe: committed writes may be lost
    #[command(long_about = RESET_PEERS)]
    ResetPeers {
        /// The new voters: all surviving members
        #[arg(value_parser = parse_peers)]
        voters: Configuration,
        /// Do not ask for confirmation
        #[arg(long)]
        yes: bool,
    },
}

#[derive(clap::Args, Debug)]
pub(crate) struct WhyArgs {
    /// Explain the last N leader changes
    #[arg(long, value_name = "N", default_value_t = 1)]
    pub(crate) last: usize,
    /// Explain all leader changes in this period, such as 90s, 15m, 12h or 7d
    #[arg(long, value_name = "DURATION", conflicts_with = "last")]
    #[arg(value_parser = humantime::parse_duration)]
    pub(crate) since: Option<Duration>,
    /// Print the flight recorder events of all members in causal order
    #[arg(long)]
    pub(crate) timeline: bool,
    /// Read these flight recorder dumps instead of querying the members. Nodes write dumps to
    /// `recorder/` in their data directory
    #[arg(long, value_name = "FILE", num_args = 1..)]
    pub(crate) file: Vec<PathBuf>,
}

impl Command {
    /// Returns how long to wait for a leader, or `None` if the command does not need one.
    pub(crate) const fn leader_wait_timeout(&self) -> Option<Duration> {
        match self {
            Self::Status
            | Self::Top { .. }
            | Self::Dashboard { .. }
            | Self::Why(_)
            | Self::Snapshot { .. }
            | Self::ResetPeers { .. } => None,
            Self::Leader | Self::Peers { .. } | Self::Learners { .. } => Some(QUERY_LEADER_TIMEOUT),
            _ => Some(CHANGE_LEADER_TIMEOUT),
        }
    }

    /// Returns whether the command asks the leader to act, rather than only querying it.
    pub(crate) fn acts_on_leader(&self) -> bool {
        let is_query = matches!(self, Self::Leader | Self::Peers { .. } | Self::Learners { .. });
        !is_query && self.leader_wait_timeout().is_some()
    }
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
        if text == "best" { Ok(Self(None)) } else { parse_peer(text).map(|peer| Self(Some(peer))) }
    }
}

const USAGE: &str = "\
jraft-admin [OPTIONS] <GROUP> <PEERS> <COMMAND>
       jraft-admin [OPTIONS] --all-groups <PEERS> <COMMAND>
       jraft-admin groups [OPTIONS] <PEERS>";

const WHY: &str = "\
Explain why the leader changed, or why there is no leader

  jraft-admin counter $PEERS why                  the last change
  jraft-admin counter $PEERS why --since 12h      all changes in the last 12 hours

If the group has no leader now, that is explained first. Each explanation gives the cause, the
records that support it, and the section of docs/operations.md with the remedy. Times are in UTC.
They are corrected for the offset between each member's clock and this machine's.

The command queries the flight recorder of every member, which holds its last 1024 events about
leaders, membership and disks (fewer in a process with over 16 groups). A restart clears a member's
recorder, but the records of the other members may suffice.

Exit status:
  0  the cause was found
  1  a member returned no records, so there may be another cause
  3  the cause of at least one event could not be determined";

const TOP: &str = "\
Show replication lag and latencies of all members, refreshed every second

The first line shows the leader and how many failures the group tolerates. Warnings appear below
the affected member.

  LAG           entries by which the member trails the leader's log
  LAST CONTACT  time since its last response to the leader
  ROUND TRIP    network round-trip time from the leader
  FSYNC p99     latency of a log fsync
  APPLY p99     time for the state machine to apply a batch

Exit status with --once: 0 if the group is healthy, 1 otherwise.";

const DASHBOARD: &str = "\
Serve the group's status page from this machine

Prints the URL of the page. To open it from another machine, choose a port and forward it:
  jraft-admin counter $PEERS dashboard --listen 127.0.0.1:9000
  ssh -L 9000:127.0.0.1:9000 THIS_MACHINE         then open http://127.0.0.1:9000";

const RESET_PEERS: &str = "\
Force a new configuration after permanent quorum loss. Unsafe: committed writes may be lost

A group without a quorum cannot commit entries, including membership changes. This command sets the
voters on all of VOTERS without consensus, removes the learners, and waits for a leader. All VOTERS
must be running.

Writes that were stored only on the missing members are lost, even if they were acknowledged. If
those members are still running and elect a leader, the group splits in two, so make sure that they
cannot return.
Afterwards, add new members with `add`.

The command is rejected if a quorum still follows a leader. Use `change` in that case.";

const EXAMPLES: &str = "\
Exit status:
  0  success
  1  rejected, no leader, an unhealthy member (`status`, `top`), a member that returned no
     records (`why`), a failed `check-hash`, or a snapshot that may lack writes
  2  invalid arguments
  3  outcome unknown: the change may have taken effect or still be in progress; check `peers`

Examples for a three-node group named `counter`:
  PEERS=127.0.0.1:8081,127.0.0.1:8082,127.0.0.1:8083
  jraft-admin counter $PEERS status                                   (find an unhealthy member)
  jraft-admin counter $PEERS why                                      (explain the last election)
  jraft-admin counter $PEERS why --since 12h
  jraft-admin counter $PEERS top
  jraft-admin counter $PEERS dashboard
  jraft-admin counter $PEERS leader
  jraft-admin counter $PEERS peers --alive
  jraft-admin counter $PEERS learners --json
  jraft-admin counter $PEERS add 127.0.0.1:8084
  jraft-admin counter $PEERS remove 127.0.0.1:8084
  jraft-admin counter $PEERS change 127.0.0.1:8081,127.0.0.1:8082,127.0.0.1:8085
  jraft-admin counter $PEERS replace 127.0.0.1:8083 127.0.0.1:8084    (8083 has failed)
  jraft-admin counter $PEERS add-learner 127.0.0.1:8086
  jraft-admin counter $PEERS remove-learner 127.0.0.1:8086
  jraft-admin counter $PEERS promote 127.0.0.1:8086
  jraft-admin counter $PEERS transfer best                            (before stopping the leader)
  jraft-admin counter $PEERS snapshot 127.0.0.1:8081
  jraft-admin counter $PEERS check-hash                               (detect diverged replicas)
  jraft-admin orders $PEERS rebalance users stock                     (three groups)
  jraft-admin counter $PEERS reset-peers 127.0.0.1:8081               (the other two are lost)

Processes with many groups (`jraft-admin --all-groups --help` has the details):
  jraft-admin groups $PEERS                                           (one line per group)
  jraft-admin --all-groups $PEERS status
  jraft-admin --all-groups $PEERS replace 127.0.0.1:8083 127.0.0.1:8084";
