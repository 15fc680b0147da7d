//! Command-line arguments and help.

use std::num::NonZeroUsize;
use std::path::PathBuf;

use clap::{Args, Parser, Subcommand};
use jraft_sim::plan::Plan;
use jraft_sim::plan::groups::plan_with_groups;
use jraft_sim::plan::on_disk::move_state_to_disk;
use jraft_sim::plan::swarm::{generate_plan, plan_with_membership_changes};

const LONG_ABOUT: &str = "\
Runs Raft groups in a deterministic simulation and checks their invariants

The nodes run the production code. Time, network, disks and task scheduling are simulated. Under
client load, nodes crash, disks lose unsynced data, messages are lost, delayed or duplicated, links
are cut, and clocks drift. In half of the runs a quorum recovers before the other nodes, and must
elect a stable leader. Finally all faults end, all nodes must converge, and the client history must
be linearizable.

A SEED is a number that determines the whole run. For a given version of the code, a seed produces
the same run on any machine.

A PLAN is a run as text: the seed, the options and the scheduled faults. `show` prints the plan of a
seed. Plans can be edited, and removing a line leaves the rest of the run as similar as possible.
`fault-ms 5000` sets the length of the fault phase, and `healthy-quorum` adds the phase in which
only a quorum is healthy.

A VIOLATION is a failed invariant check, reported with its name, such as `election_safety`. It is
always a bug, in the library or in the simulator. tests/sim/INVARIANTS.md lists them.";

const HELP_AFTER_FAILURE: &str = "\
After a violation:
  1. The run prints the end of its timeline, and saves its plan in target/sim/. Replay it:
       sim replay target/sim/seed-17.plan --timeline 200
  2. Shrink the plan, since most of it is unrelated to the bug:
       sim shrink target/sim/seed-17.plan -o small.plan
  3. Fix the bug, and replay the plan again.
  4. Move the plan to tests/sim/corpus/, where the tests replay it, and describe the bug in
     its first lines.

Examples (`sim` is `cargo sim`):
  sim run                              seeds 1 to 100
  sim run --seed 17                    one seed
  sim run --seeds 1..5000 --json       a range; the last line is a JSON object
  sim run --hours 10                   from seed 1, for ten simulated hours
  sim run --groups                     several groups per node
  sim run --on-disk                    all state machines keep their state in a database
  sim soak --minutes 60                fresh seeds, for an hour
  sim show 17 > mine.plan              a plan to edit

Exit status: 0 without a violation, 1 with a violation, 2 if the arguments or the plan are invalid
or a file cannot be written.";

/// The command line.
#[derive(Parser, Debug)]
#[command(
    name = "sim",
    about = "Runs Raft groups in a deterministic simulation and checks their invariants",
    long_about = LONG_ABOUT,
    after_help = "Use `--help` for an explanation of seeds, plans and violations, and how to \
     debug a violation.",
    after_long_help = HELP_AFTER_FAILURE
)]
pub(crate) struct Arguments {
    #[command(subcommand)]
    pub(crate) command: Command,
}

#[derive(Subcommand, Debug)]
pub(crate) enum Command {
    /// Run a range of seeds
    Run(RunArgs),
    /// Run fresh seeds for a given time
    Soak(SoakArgs),
    /// Run one plan, and show its timeline after a violation
    Replay(ReplayArgs),
    /// Minimize a failing plan
    Shrink(ShrinkArgs),
    /// Inject faults that force leader changes, and count how often the cause is diagnosed
    /// correctly
    Causes(CausesArgs),
    /// Print the plan of a seed
    Show {
        /// The seed
        seed: u64,
        #[command(flatten)]
        variant: PlanVariant,
    },
}

/// Selects how a plan is generated from a seed.
#[derive(Args, Clone, Copy, Debug)]
pub(crate) struct PlanVariant {
    /// Change the membership of each group continuously
    #[arg(long)]
    change_members: bool,
    /// Run 2 to 18 groups on each node, which share one log, one port and scarce resources
    #[arg(long, conflicts_with = "change_members")]
    groups: bool,
    /// Keep the state in a database for all seeds, not only for some
    #[arg(long)]
    on_disk: bool,
}

impl PlanVariant {
    pub(crate) fn plan(self, seed: u64) -> Plan {
        let mut plan = match self {
            Self { groups: true, .. } => plan_with_groups(seed),
            Self { change_members: true, .. } => plan_with_membership_changes(seed),
            _ => generate_plan(seed),
        };
        if self.on_disk {
            move_state_to_disk(&mut plan);
        }
        plan
    }
}

#[derive(Args, Debug)]
pub(crate) struct RunArgs {
    /// Run only this seed
    #[arg(long, group = "selection")]
    pub(crate) seed: Option<u64>,
    /// Run the seeds from A up to, but not including, B
    #[arg(long, group = "selection", value_name = "A..B", value_parser = parse_seeds)]
    pub(crate) seeds: Option<Seeds>,
    /// Run seeds from 1 until this many hours have been simulated
    #[arg(long, group = "selection", value_name = "H", value_parser = parse_hours)]
    pub(crate) hours: Option<f64>,
    #[command(flatten)]
    pub(crate) common: CommonArgs,
}

#[derive(Args, Debug)]
pub(crate) struct SoakArgs {
    /// Duration in minutes of real time
    #[arg(long, default_value_t = 60, value_parser = clap::value_parser!(u64).range(1..=100_000))]
    pub(crate) minutes: u64,
    /// First seed [default: derived from the current time]
    #[arg(long)]
    pub(crate) from: Option<u64>,
    #[command(flatten)]
    pub(crate) common: CommonArgs,
}

#[derive(Args, Debug)]
pub(crate) struct CommonArgs {
    /// Print a JSON object as the last line
    #[arg(long)]
    pub(crate) json: bool,
    #[command(flatten)]
    pub(crate) variant: PlanVariant,
    /// Number of parallel runs [default: one per core]
    #[arg(long, value_name = "N")]
    pub(crate) threads: Option<NonZeroUsize>,
    /// Stop at the first violation
    #[arg(long)]
    pub(crate) fail_fast: bool,
    /// Directory for the plans of failed runs [default: target/sim]
    #[arg(long, value_name = "DIR")]
    pub(crate) out: Option<PathBuf>,
    /// Number of lines of the timeline (the run's event log) to show for the first failure
    #[arg(long, value_name = "LINES", default_value_t = 60)]
    pub(crate) timeline: usize,
}

#[derive(Args, Debug)]
pub(crate) struct ReplayArgs {
    /// Plan file
    pub(crate) plan: PathBuf,
    /// Number of timeline lines to show [default: 60 after a violation, otherwise none]
    #[arg(long, value_name = "LINES")]
    pub(crate) timeline: Option<usize>,
}

#[derive(Args, Debug)]
pub(crate) struct ShrinkArgs {
    /// Plan file that causes a violation
    pub(crate) plan: PathBuf,
    /// Output file [default: next to the plan, with `.small` in the name]
    #[arg(short, long, value_name = "FILE")]
    pub(crate) out: Option<PathBuf>,
    /// Maximum number of runs
    #[arg(long, value_name = "RUNS", default_value_t = 500)]
    pub(crate) budget: usize,
}

#[derive(Args, Debug)]
pub(crate) struct CausesArgs {
    /// Run the seeds from A up to, but not including, B
    #[arg(value_name = "A..B", value_parser = parse_seeds, default_value = "0..500")]
    pub(crate) seeds: Seeds,
    /// Show all diagnoses, not only the incorrect ones
    #[arg(long)]
    pub(crate) all: bool,
    /// Number of parallel runs [default: one per core]
    #[arg(long, value_name = "N")]
    pub(crate) threads: Option<NonZeroUsize>,
}

/// A range of seeds.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Seeds {
    pub(crate) first: u64,
    /// The exclusive end.
    pub(crate) end: u64,
}

fn parse_seeds(text: &str) -> Result<Seeds, String> {
    let error = || format!("{text:?} is not a range of seeds such as 1..100");
    let (first, end) = text.split_once("..").ok_or_else(error)?;
    let first = first.parse().map_err(|_| error())?;
    let end = end.parse().map_err(|_| error())?;
    if first < end { Ok(Seeds { first, end }) } else { Err(format!("the range {text} is empty")) }
}

fn parse_hours(text: &str) -> Result<f64, String> {
    let hours: f64 = text.parse().map_err(|_| format!("{text:?} is not a number of hours"))?;
    let is_valid = hours > 0.0 && hours <= 1e6;
    if is_valid { Ok(hours) } else { Err(format!("{text} is not between 0 and 1000000 hours")) }
}

#[cfg(test)]
mod tests {
    use clap::CommandFactory;

    use super::*;

    fn parse(line: &str) -> Option<Command> {
        Arguments::try_parse_from(line.split(' ')).ok().map(|arguments| arguments.command)
    }

    #[test]
    fn command_line_is_valid() {
        Arguments::command().debug_assert();
    }

    #[test]
    fn rejects_invalid_and_conflicting_arguments() {
        let Some(Command::Run(args)) = parse("sim run --seeds 3..7") else {
            panic!("the range of seeds must parse")
        };
        assert_eq!(args.seeds, Some(Seeds { first: 3, end: 7 }));
        for line in [
            "sim run --seeds 7..3",
            "sim run --seeds 7",
            "sim run --seed 1 --hours 2",
            "sim run --hours 0",
            "sim run --hours nan",
            "sim run --threads 0",
            "sim show",
            "sim",
        ] {
            assert!(parse(line).is_none(), "{line}");
        }
    }
}
