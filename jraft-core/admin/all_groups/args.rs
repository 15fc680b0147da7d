//! The arguments and help texts of `jraft-admin --all-groups` and `jraft-admin groups`.

use std::ffi::OsString;
use std::str::FromStr;
use std::time::Duration;

use clap::error::ErrorKind;
use clap::{CommandFactory, Parser, Subcommand};
use jraft_core::Configuration;
use jraft_core::members::{Endpoint, ParseError};

use crate::args::{Args, CommonArgs};

/// Administer all groups of a cluster at once
///
/// The command asks the processes in PEERS for their groups, and then every process that shares a
/// group with one of them. SOFAJRaft cannot list its groups, but may be a member of them.
#[derive(Parser, Debug)]
#[command(name = "jraft-admin", version, after_help = EXAMPLES)]
#[command(override_usage = "jraft-admin [OPTIONS] --all-groups <PEERS> <COMMAND>")]
pub(crate) struct ClusterArgs {
    #[arg(long, global = true, hide = true)]
    all_groups: bool,
    /// Some or all of the processes: host:port,host:port,host:port
    pub(crate) peers: Addresses,
    #[command(subcommand)]
    pub(crate) command: ClusterCommand,
    #[command(flatten)]
    pub(crate) common: CommonArgs,
}

/// List the groups of a cluster, with the leader, members and problems of each
#[derive(Parser, Debug)]
#[command(name = "jraft-admin groups", bin_name = "jraft-admin groups", after_help = GROUPS)]
struct GroupsArgs {
    /// Some or all of the processes: host:port,host:port,host:port
    peers: Addresses,
    #[command(flatten)]
    filter: Filter,
    #[command(flatten)]
    common: CommonArgs,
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

#[derive(Subcommand, Debug)]
pub(crate) enum ClusterCommand {
    /// Show the health of each process, and each problem with the number of affected groups
    Status,
    /// List the groups; the same as `jraft-admin groups PEERS`
    Groups(Filter),
    /// Explain the leader changes of all groups, each cause once
    Why {
        /// Explain all leader changes in this period, such as 90s, 15m or 12h [default: the last
        /// change of each group]
        #[arg(long, value_name = "DURATION", value_parser = humantime::parse_duration)]
        since: Option<Duration>,
    },
    /// Show the processes and the worst and busiest groups, refreshed every second
    Top {
        /// Sample for one second, print the result and exit
        #[arg(long)]
        once: bool,
    },
    /// Serve the status page of all groups from this machine
    Dashboard {
        /// The address to listen on; port 0 picks a free port
        #[arg(long, value_name = "ADDRESS", default_value = "127.0.0.1:0")]
        listen: String,
    },
    /// Replace a process in all of its groups. Safe to retry
    #[command(long_about = REPLACE)]
    Replace {
        /// The process to remove; it may be down
        old: Endpoint,
        /// The process to add. Start the groups there first
        new: Endpoint,
    },
    /// Spread the leaders evenly over the healthy processes
    Rebalance,
    /// Save a snapshot of each group on one of its members; exit with 1 if a group has none, or
    /// one that may lack acknowledged writes
    Snapshot {
        /// The processes that may save snapshots: host:port,host:port [default: all]
        #[arg(value_name = "PROCESSES")]
        on: Option<Addresses>,
    },
    /// Check that the members of each group have the same state, by comparing hashes. Hashing
    /// briefly pauses each state machine
    CheckHash,
    /// Force new configurations after permanent quorum loss. Unsafe: committed writes may be lost
    #[command(long_about = RESET_PEERS)]
    ResetPeers {
        /// All surviving processes: host:port,host:port
        survivors: Addresses,
        /// Do not ask for confirmation
        #[arg(long)]
        yes: bool,
    },
}

impl ClusterArgs {
    /// Parses the command line if it has `--all-groups` or is a `groups` command, and exits if it
    /// is then invalid. Returns `None` for a command on one group, which may be named `groups`.
    pub(crate) fn parse_if_requested() -> Option<Self> {
        let words: Vec<OsString> = std::env::args_os().skip(1).collect();
        let one_group = Args::command();
        let is_command = |word: &OsString| one_group.find_subcommand(word).is_some();
        if words.iter().any(|word| word == "--all-groups") {
            let name = words.iter().find(|word| is_command(word));
            let name = name.filter(|name| Self::command().find_subcommand(name).is_none());
            return Some(Self::try_parse().unwrap_or_else(|error| {
                let Some(name) = name.map(|name| name.to_string_lossy()) else { error.exit() };
                let message = format!(
                    "`{name}` applies to one group: write its name in place of `--all-groups`"
                );
                Self::command().error(ErrorKind::InvalidSubcommand, message).exit()
            }));
        }
        if words.first()? != "groups" || words.iter().any(is_command) {
            return None;
        }
        let GroupsArgs { peers, filter, common } = GroupsArgs::parse_from(words);
        Some(Self { all_groups: true, peers, command: ClusterCommand::Groups(filter), common })
    }
}

/// The addresses of processes. Accepts any member list, so that one variable serves all commands.
#[derive(Clone, Debug, Default)]
pub(crate) struct Addresses(pub(crate) Vec<Endpoint>);

impl FromStr for Addresses {
    type Err = ParseError;

    fn from_str(text: &str) -> Result<Self, ParseError> {
        let conf = text.parse().and_then(Configuration::validate_ports)?;
        let members = conf.peers().iter().chain(conf.learners());
        Ok(Self(members.map(|member| member.endpoint().clone()).collect()))
    }
}

const GROUPS: &str = "\
Also queries every process that shares a group with one in PEERS. TOLERANCE is the number of further
voters that can fail.

Examples:
  jraft-admin groups $PEERS --unhealthy
  jraft-admin groups $PEERS --on 127.0.0.1:8083       (the groups that its replacement must start)
  jraft-admin groups $PEERS --json | jq -r '.groups[].group'";

const REPLACE: &str = "\
Replace a process in all of its groups. Safe to retry

  1. jraft-admin groups $PEERS --on OLD              lists the groups
  2. start them on NEW, without an initial configuration
  3. jraft-admin --all-groups $PEERS replace OLD NEW
  4. jraft-admin --all-groups $PEERS rebalance       gives NEW its share of the leaders

Sixteen groups change at a time, and each keeps serving. A group that fails does not stop the others.
Run the command again to continue with the groups that remain.";

const RESET_PEERS: &str = "\
Force new configurations after permanent quorum loss. Unsafe: committed writes may be lost

In each group whose surviving voters with data are too few for a quorum, this command makes the
surviving voters the only members, without consensus. Other groups are not changed; use `replace`
for them. It then waits until every group has a leader. All SURVIVORS must be running. Include
processes that were restarted with empty disks. A group with no member among them is not found.

Writes that were stored only on the missing processes are lost, even if they were acknowledged. If
those processes are still running and elect leaders, the groups split in two, so make sure that they
cannot return.";

const EXAMPLES: &str = "\
Exit status:
  0  success for all groups
  1  rejected for some group, an unhealthy member (`status`, `top`, `rebalance`), missing records
     (`why`), or an unreachable process that the command does not treat as lost
  2  invalid arguments
  3  outcome unknown for some group: run the command again

Examples:
  PEERS=127.0.0.1:8081,127.0.0.1:8082,127.0.0.1:8083
  jraft-admin --all-groups $PEERS status                      (find an unhealthy process)
  jraft-admin --all-groups $PEERS why --since 15m             (explain a wave of elections)
  jraft-admin --all-groups $PEERS top
  jraft-admin --all-groups $PEERS rebalance                   (after a restart)
  jraft-admin --all-groups $PEERS replace 127.0.0.1:8083 127.0.0.1:8084
  jraft-admin --all-groups $PEERS snapshot                    (before a backup)
  jraft-admin --all-groups $PEERS reset-peers 127.0.0.1:8081  (the other two are lost)
  jraft-admin orders-17 $PEERS status                         (the details of one group)";
