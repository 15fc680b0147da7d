//! The command line and its help.

use std::num::NonZeroUsize;
use std::path::PathBuf;

use clap::{Args, Parser, Subcommand};

const LONG_ABOUT: &str = "\
Runs groups of nodes in a simulated world, and checks the rules of Raft

The code of the nodes is the code that runs in production. Time, network, disks and the order of tasks are simulated.
Nodes crash, disks lose data that was not synced, messages get lost, arrive late or twice, links break, clocks drift, and
clients work all the time. In half of the runs a majority gets healthy before the rest: it must elect a leader that
stays. At the end all faults stop. Then all nodes must become equal, and one order of all operations must
explain every answer.

A SEED is a number that decides everything in a run. The same seed is the same run, on any machine, as long as the code
is the same.

A PLAN is the run as text: the seed, the options, and what happens when. `show` prints the plan of a seed. You can edit
a plan: if you remove a line, the rest stays as similar as possible. `hurt 5000` means 5000 milliseconds with faults.
`partial` adds the phase with a healthy majority.

A VIOLATION is a broken rule, such as `I-1: 0 and 2 both lead term 7`. Each one is a bug, in the library or in the
simulator. tests/sim/INVARIANTS.md lists the rules.

A TRACE has each event of each node as a line of JSON: elections, messages, what is on each disk, what is applied. Another
program can check with it whether the run is legal, such as a model of Raft in TLA+. tests/sim/TRACE.md has the format.";

const HELP_AFTER_FAILURE: &str = "\
After a violation:
  1. The run prints the command that replays it, and the last lines of its timeline. The plan is in target/sim/.
       cargo run --release -p jraft-tests --bin sim -- replay target/sim/seed-17.plan --timeline 200
  2. Make the plan small: most of it has nothing to do with the bug.
       cargo run --release -p jraft-tests --bin sim -- shrink target/sim/seed-17.plan -o small.plan
  3. Fix the bug, and replay the plan again.
  4. Move the plan to tests/sim/corpus/, where every test run replays it, and add a row to tests/sim/TRACK-RECORD.md.

Examples:
  sim run                              100 seeds from 1
  sim run --seed 17                    one seed
  sim run --seed 17 --trace 17.ndjson  one seed, with a trace
  sim run --seeds 1..5000 --json       a range; the last line is a JSON object
  sim run --hours 10                   from seed 1, until ten hours were simulated
  sim soak --minutes 60                new seeds, for an hour
  sim show 17 > mine.plan              a plan to edit

Exit status: 0 without a violation, 1 with one, 2 if the command line or a plan is invalid, or a file cannot be written.";

/// The command line.
#[derive(Parser, Debug)]
#[command(
    name = "sim",
    about = "Runs groups of nodes in a simulated world, and checks the rules of Raft",
    long_about = LONG_ABOUT,
    after_help = "`--help` explains seeds, plans, violations and traces, and what to do after a violation.",
    after_long_help = HELP_AFTER_FAILURE
)]
pub(crate) struct Arguments {
    #[command(subcommand)]
    pub(crate) command: Command,
}

#[derive(Subcommand, Debug)]
pub(crate) enum Command {
    /// Run many seeds
    Run(RunArgs),
    /// Run new seeds for some time
    Soak(SoakArgs),
    /// Run one plan, and show its timeline after a violation
    Replay(ReplayArgs),
    /// Find a small plan that breaks the same rule
    Shrink(ShrinkArgs),
    /// Depose leaders, each by one fault, and count how often the true cause is told
    Causes(CausesArgs),
    /// Print the plan of a seed
    Show {
        /// The seed
        seed: u64,
    },
}

#[derive(Args, Debug)]
pub(crate) struct RunArgs {
    /// This seed only
    #[arg(long, group = "which")]
    pub(crate) seed: Option<u64>,
    /// The seeds from A to B, without B
    #[arg(long, group = "which", value_name = "A..B", value_parser = seeds)]
    pub(crate) seeds: Option<Seeds>,
    /// Seeds from 1, until this many hours are simulated
    #[arg(long, group = "which", value_name = "H", value_parser = hours)]
    pub(crate) hours: Option<f64>,
    /// With --seed: write a JSON line for each event of each node to this file (tests/sim/TRACE.md)
    #[arg(long, value_name = "FILE", requires = "seed", conflicts_with_all = ["seeds", "hours"])]
    pub(crate) trace: Option<PathBuf>,
    #[command(flatten)]
    pub(crate) common: CommonArgs,
}

#[derive(Args, Debug)]
pub(crate) struct SoakArgs {
    /// How long, in real time
    #[arg(long, default_value_t = 60, value_parser = clap::value_parser!(u64).range(1..=100_000))]
    pub(crate) minutes: u64,
    /// Begin with this seed instead of one from the clock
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
    /// Change the members of each group all the time
    #[arg(long)]
    pub(crate) members: bool,
    /// How many runs at the same time [default: one for each core]
    #[arg(long, value_name = "N")]
    pub(crate) threads: Option<NonZeroUsize>,
    /// Stop at the first violation
    #[arg(long)]
    pub(crate) fail_fast: bool,
    /// Where plans of failures are written [default: target/sim]
    #[arg(long, value_name = "DIR")]
    pub(crate) out: Option<PathBuf>,
    /// How many lines of the timeline to show for the first failure
    #[arg(long, value_name = "LINES", default_value_t = 60)]
    pub(crate) timeline: usize,
}

#[derive(Args, Debug)]
pub(crate) struct ReplayArgs {
    /// A file with a plan
    pub(crate) plan: PathBuf,
    /// Show this many lines of the timeline, also without a violation [default: 60 after one]
    #[arg(long, value_name = "LINES")]
    pub(crate) timeline: Option<usize>,
    /// Write a JSON line for each event of each node to this file (tests/sim/TRACE.md)
    #[arg(long, value_name = "FILE")]
    pub(crate) trace: Option<PathBuf>,
}

#[derive(Args, Debug)]
pub(crate) struct ShrinkArgs {
    /// A file with a plan that breaks a rule
    pub(crate) plan: PathBuf,
    /// Where to write the small plan [default: next to the plan, with `.small` in the name]
    #[arg(short, long, value_name = "FILE")]
    pub(crate) out: Option<PathBuf>,
    /// The most runs that it may take
    #[arg(long, value_name = "RUNS", default_value_t = 500)]
    pub(crate) budget: usize,
}

#[derive(Args, Debug)]
pub(crate) struct CausesArgs {
    /// The seeds from A to B, without B
    #[arg(value_name = "A..B", value_parser = seeds, default_value = "0..500")]
    pub(crate) seeds: Seeds,
    /// Show all stories, not only the wrong ones
    #[arg(long)]
    pub(crate) all: bool,
    /// How many runs at the same time [default: one for each core]
    #[arg(long, value_name = "N")]
    pub(crate) threads: Option<NonZeroUsize>,
}

/// A range of seeds.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Seeds {
    pub(crate) first: u64,
    /// The first seed behind the range.
    pub(crate) end: u64,
}

fn seeds(text: &str) -> Result<Seeds, String> {
    let error = || format!("{text:?} is not a range of seeds such as 1..100");
    let (first, end) = text.split_once("..").ok_or_else(error)?;
    let first = first.parse().map_err(|_| error())?;
    let end = end.parse().map_err(|_| error())?;
    if first < end {
        Ok(Seeds { first, end })
    } else {
        Err(format!("the range {text} has no seeds"))
    }
}

fn hours(text: &str) -> Result<f64, String> {
    let hours: f64 = text.parse().map_err(|_| format!("{text:?} is not a number of hours"))?;
    let some = hours > 0.0 && hours <= 1e6;
    if some { Ok(hours) } else { Err(format!("{text} is not between 0 and 1000000 hours")) }
}

#[cfg(test)]
mod tests {
    use clap::CommandFactory;

    use super::*;

    fn parsed(line: &str) -> Option<Command> {
        Arguments::try_parse_from(line.split(' ')).ok().map(|arguments| arguments.command)
    }

    #[test]
    fn command_line_is_valid() {
        Arguments::command().debug_assert();
    }

    #[test]
    fn rejects_invalid_and_conflicting_arguments() {
        let Some(Command::Run(args)) = parsed("sim run --seeds 3..7") else { panic!("not taken") };
        assert_eq!(args.seeds, Some(Seeds { first: 3, end: 7 }));
        for error in [
            "sim run --seeds 7..3",
            "sim run --seeds 7",
            "sim run --seed 1 --hours 2",
            "sim run --hours 0",
            "sim run --hours nan",
            "sim run --threads 0",
            "sim run --trace x",
            "sim run --seeds 1..3 --trace x",
            "sim show",
            "sim",
        ] {
            assert!(parsed(error).is_none(), "{error}");
        }
    }
}
