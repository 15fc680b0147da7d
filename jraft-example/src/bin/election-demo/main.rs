//! `election-demo`: shows the elections of three nodes, and the effect of the option
//! `step_down_when_vote_timedout`. `docs/election.md` explains the output.

mod group;
mod network;
mod scenario;
#[cfg(test)]
mod tests;
mod timeline;

use std::io;
use std::process::ExitCode;

use clap::Parser;
use jraft_core::Runtime;
use jraft_example::logging::exit_status;
use jraft_example::real_time;

use crate::timeline::Timeline;

/// Show how three nodes elect a leader, and what `step_down_when_vote_timedout` changes
#[derive(Parser, Debug)]
#[command(name = "election-demo", version, after_help = DESCRIPTION)]
struct Arguments {}

const DESCRIPTION: &str = "\
The demo takes a few seconds, and has three parts:
  1. Three nodes elect a leader, lose it, and elect another.
  2. A candidate is isolated and returns, with step_down_when_vote_timedout = true.
  3. The same happens with step_down_when_vote_timedout = false.

The nodes run in this process, and persist their logs in a temporary directory. Each line that
has a node's name is from its log. docs/election.md explains the lines.

Examples:
  election-demo
  election-demo | grep -E '^Part| persisted '    only the terms and votes on disk";

#[tokio::main(flavor = "current_thread")]
async fn main() -> ExitCode {
    Arguments::parse();
    exit_status(run().await)
}

async fn run() -> scenario::Result<ExitCode> {
    let timeline = Timeline::new(io::stdout());
    let signal = real_time::shutdown_signal()?;
    tokio::select! {
        result = scenario::run(&timeline, &Runtime::builder) => result?,
        // Returning drops the groups, which removes their directories.
        _ = signal => return Ok(ExitCode::from(INTERRUPTED)),
    };
    timeline.check_written()?;
    Ok(ExitCode::SUCCESS)
}

/// The exit code after an interrupt. By shell convention, it is 128 plus the number of SIGINT.
const INTERRUPTED: u8 = 130;
