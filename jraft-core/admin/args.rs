//! The command line.

use std::path::PathBuf;
use std::time::Duration;

use clap::{Parser, Subcommand};
use jraft_core::members::{Configuration, GroupId, ParseError};
use jraft_core::{PeerId, Runtime, StartError, TlsFiles};

/// Administers a group of jraft or SOFAJRaft nodes: members, leadership, snapshots
#[derive(Parser, Debug)]
#[command(name = "jraft-admin", version, after_help = EXAMPLES)]
pub(crate) struct Args {
    /// The name of the group
    pub(crate) group: GroupId,
    /// Its members, or some of them: host:port,host:port,host:port
    #[arg(value_parser = members)]
    pub(crate) peers: Configuration,
    /// What to do
    #[command(subcommand)]
    pub(crate) command: Command,
    /// Print one line of JSON
    #[arg(long, global = true)]
    pub(crate) json: bool,
    /// How long to wait for a change of members or a snapshot. Afterwards it goes on, and nobody tells you how it ends
    #[arg(long, global = true, value_name = "SECONDS", default_value_t = 86_400, value_parser = clap::value_parser!(u32).range(1..=86_400))]
    wait: u32,
    /// Use TLS, with this certificate. All files are in the PEM format
    #[arg(long, global = true, value_name = "FILE", requires = "key", requires = "ca")]
    cert: Option<PathBuf>,
    /// The private key of the certificate
    #[arg(long, global = true, value_name = "FILE", requires = "cert")]
    key: Option<PathBuf>,
    /// The certificates of the authorities that are trusted
    #[arg(long, global = true, value_name = "FILE", requires = "cert")]
    ca: Option<PathBuf>,
    /// A name that the certificates of all nodes have, if it is not that of their host
    #[arg(long, global = true, value_name = "NAME", requires = "cert")]
    server_name: Option<String>,
    /// Connect only to nodes whose certificate has this name; repeat it for several [default: every certificate of the CA]
    #[arg(long = "member", global = true, value_name = "NAME", requires = "cert")]
    member_names: Vec<String>,
}

impl Args {
    pub(crate) fn wait(&self) -> Duration {
        Duration::from_secs(self.wait.into())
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

/// What to do.
#[derive(Subcommand, Debug)]
pub(crate) enum Command {
    /// Show each member: whether it answers, which leader it knows, and the last entry of its log
    Status,
    /// Tell why the leader changed, or why there is none, and where to read on
    #[command(long_about = WHY)]
    Why(WhyArgs),
    /// Show how all members are, once a second: how far behind, how fast
    #[command(long_about = TOP)]
    Top {
        /// Print it once, after a second
        #[arg(long)]
        once: bool,
    },
    /// Show a browser how all members are. The page is on this machine
    #[command(long_about = PAGE)]
    Page {
        /// Where to open it; with port 0 the system chooses one
        #[arg(long, value_name = "ADDRESS", default_value = "127.0.0.1:0")]
        at: String,
    },
    /// Print the leader
    Leader,
    /// Print the members that vote
    Peers {
        /// Only those that have answered the leader lately
        #[arg(long)]
        alive: bool,
    },
    /// Print the learners: members that get the log and never vote
    Learners {
        /// Only those that have answered the leader lately
        #[arg(long)]
        alive: bool,
    },
    /// Add a voter. Start its node first, without members of its own
    Add {
        /// The new voter
        #[arg(value_parser = member)]
        peer: PeerId,
    },
    /// Remove a voter. Stop its node afterwards
    Remove {
        /// The voter
        peer: PeerId,
    },
    /// Make these the voters, in one change. A SOFAJRaft leader also drops the learners
    Change {
        /// All voters after the change: host:port,host:port,host:port
        #[arg(value_parser = members)]
        voters: Configuration,
        /// Do not ask if the group would survive fewer losses than before
        #[arg(long)]
        yes: bool,
    },
    /// Put a new voter into the place of an old one, in one change. After a break, run it again
    Replace {
        /// The voter that goes; it may be dead
        old: PeerId,
        /// The voter that comes. Start its node first
        #[arg(value_parser = member)]
        new: PeerId,
    },
    /// Add a learner
    AddLearner {
        /// The new learner
        #[arg(value_parser = member)]
        peer: PeerId,
    },
    /// Remove a learner
    RemoveLearner {
        /// The learner
        peer: PeerId,
    },
    /// Make a learner a voter, in two changes. After a break, run it again, or `add`
    Promote {
        /// The learner
        peer: PeerId,
    },
    /// Hand leadership over
    Transfer {
        /// Who should lead, or `best`: the follower that has most of the log
        to: Successor,
    },
    /// Make a node save a snapshot, and wait until it is saved
    Snapshot {
        /// The node
        #[arg(value_parser = member)]
        peer: PeerId,
    },
    /// Compare the states of all members, and name one that differs. Commands wait a moment, as for a snapshot
    Compare,
    /// Spread the leaders of several groups over their members
    Rebalance {
        /// The other groups, which have the same members
        groups: Vec<GroupId>,
    },
    /// Only if most members are lost for ever: make a survivor go on without them. Name it alone as PEERS
    #[command(long_about = RESET)]
    ResetPeers {
        /// The voters from now on; most often the survivor alone
        #[arg(value_parser = members)]
        voters: Configuration,
        /// Do not ask
        #[arg(long)]
        yes: bool,
    },
}

/// Which changes to tell, and from which sources.
#[derive(clap::Args, Debug)]
pub(crate) struct WhyArgs {
    /// Tell the last N changes
    #[arg(long, value_name = "N", default_value_t = 1)]
    pub(crate) last: usize,
    /// Tell all changes of the last 90s, 15m, 12h or 7d
    #[arg(long, value_name = "TIME", value_parser = humantime::parse_duration, conflicts_with = "last")]
    pub(crate) since: Option<Duration>,
    /// Print everything that the members remember, in its order
    #[arg(long)]
    pub(crate) timeline: bool,
    /// Read these files instead of asking the members. Nodes write them into the folder `recorder` of their data
    #[arg(long, value_name = "FILE", num_args = 1..)]
    pub(crate) file: Vec<PathBuf>,
}

impl Command {
    /// How long to wait for a leader, if only a leader can do it. A change waits longer: the command before may have caused an election.
    pub(crate) const fn patience(&self) -> Option<Duration> {
        match self {
            Self::Status
            | Self::Top { .. }
            | Self::Page { .. }
            | Self::Why(_)
            | Self::Snapshot { .. }
            | Self::ResetPeers { .. } => None,
            Self::Leader | Self::Peers { .. } | Self::Learners { .. } => Some(QUESTION),
            _ => Some(CHANGE),
        }
    }
}

pub(crate) const QUESTION: Duration = Duration::from_secs(2);
const CHANGE: Duration = Duration::from_secs(5);

fn member(text: &str) -> Result<PeerId, ParseError> {
    text.parse().and_then(PeerId::validate_port)
}

fn members(text: &str) -> Result<Configuration, ParseError> {
    text.parse().and_then(Configuration::validate_ports)
}

/// Who should lead next.
#[derive(Clone, Debug)]
pub(crate) struct Successor(pub(crate) Option<PeerId>);

impl std::str::FromStr for Successor {
    type Err = ParseError;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        if text == "best" { Ok(Self(None)) } else { member(text).map(|peer| Self(Some(peer))) }
    }
}

const WHY: &str = "\
Tell why the leader changed, or why there is none, and where to read on

  jraft-admin counter $PEERS why                  the last change
  jraft-admin counter $PEERS why --since 12h      all changes of the night

If there is no leader now, that comes first. Each cause is a sentence, then what it rests on, and the paragraph of docs/operations.md that says what to do. \
Times are UTC, by the clock of this machine.

All members are asked. Each remembers the last thousand things that it noticed about leaders, members and disks, since its process began. If a member was \
restarted, others may still know.

Exit status: 0 the cause is told; 1 a member does not answer, so there may be another cause; 3 a cause is not known.";

const TOP: &str = "\
Show how all members are, once a second: how far behind, how fast

The first line says whether the group works, and how many members it can lose. Lines below a member say what is wrong with it.

  BEHIND      entries that it lacks; it catches up if that shrinks
  HEARD       since its last answer to the leader
  ROUND TRIP  the network between it and the leader
  SYNC p99    its disk: one write in a hundred takes longer
  APPLY p99   its state machine: one batch in a hundred takes longer

Exit status with --once: 0 all is well; 1 a member needs help.";

const PAGE: &str = "\
Show a browser how all members are. The page is on this machine

It prints the address. Is the browser on another machine? Choose a port, and forward it from there:
  jraft-admin counter $PEERS page --at 127.0.0.1:9000
  ssh -L 9000:127.0.0.1:9000 THIS_MACHINE         then open http://127.0.0.1:9000";

const RESET: &str = "\
Only if most members are lost for ever: make a survivor go on without them

A group without a majority stands still, and cannot change its members. This command makes the one node that is named \
as PEERS believe that VOTERS are the voters, without asking anybody. What only the lost members had is lost, though it was acknowledged. If some of them live \
on and elect a leader, there are two groups. So make sure that they are gone, then add new members with `add`. \
If a majority follows a leader, the command refuses: use `change`.";

const EXAMPLES: &str = "\
Exit status:
  0  done
  1  refused, or there is no leader: the message says why. `status`, `top`: a member needs help. `compare`: states differ
  2  the command line is wrong
  3  outcome unknown: perhaps it is done, or still under way. Look at `peers`

Examples, for a group `counter` of three nodes:
  PEERS=127.0.0.1:8081,127.0.0.1:8082,127.0.0.1:8083
  jraft-admin counter $PEERS status                                   (something is wrong: which member?)
  jraft-admin counter $PEERS why                                      (no leader, or another one: why?)
  jraft-admin counter $PEERS why --since 12h                          (all changes of the night)
  jraft-admin counter $PEERS top
  jraft-admin counter $PEERS page
  jraft-admin counter $PEERS leader
  jraft-admin counter $PEERS peers --alive
  jraft-admin counter $PEERS learners --json
  jraft-admin counter $PEERS add 127.0.0.1:8084
  jraft-admin counter $PEERS remove 127.0.0.1:8084
  jraft-admin counter $PEERS change 127.0.0.1:8081,127.0.0.1:8082,127.0.0.1:8085
  jraft-admin counter $PEERS replace 127.0.0.1:8083 127.0.0.1:8084    (8083 is broken)
  jraft-admin counter $PEERS add-learner 127.0.0.1:8086
  jraft-admin counter $PEERS remove-learner 127.0.0.1:8086
  jraft-admin counter $PEERS promote 127.0.0.1:8086
  jraft-admin counter $PEERS transfer best                            (before you stop the leader)
  jraft-admin counter $PEERS snapshot 127.0.0.1:8081
  jraft-admin counter $PEERS compare                                  (does `apply` do the same everywhere?)
  jraft-admin orders $PEERS rebalance users stock                     (three groups)
  jraft-admin counter 127.0.0.1:8081 reset-peers 127.0.0.1:8081       (the other two are lost)";
