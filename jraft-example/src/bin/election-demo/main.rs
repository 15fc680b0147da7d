//! `election-demo`: shows the elections of three nodes, and the effect of the option
//! `step_down_when_vote_timedout`. `docs/concepts/election.md` explains the output.

mod group;
mod network;
mod scenario;
#[cfg(test)]
mod tests;
mod timeline;

use std::io;
use std::process::ExitCode;
use std::time::Duration;

use clap::Parser;
use futures_util::FutureExt;
use jraft_core::Runtime;
use jraft_example::logging::exit_status;
use jraft_example::real_time;

use crate::scenario::Demo;
use crate::timeline::Timeline;

/// Show how three nodes elect a leader, and what `step_down_when_vote_timedout` changes
#[derive(Parser, Debug)]
#[command(name = "election-demo", version, after_help = DESCRIPTION)]
struct Arguments {
    /// Election timeout of the nodes, in milliseconds. Raise it on a busy machine, or to follow the
    /// output as it appears
    #[arg(long, value_name = "MS", default_value_t = 300)]
    #[arg(value_parser = clap::value_parser!(u64).range(100..=10_000))]
    election_timeout_ms: u64,
}

const DESCRIPTION: &str = "\
The demo takes a few seconds, and has three parts:
  1. Three nodes elect a leader, lose it, and elect another.
  2. A candidate is isolated and returns, with step_down_when_vote_timedout = true.
  3. The same happens with step_down_when_vote_timedout = false.

The nodes run in this process, and persist their logs in a temporary directory. Each line that
has a node's name is from its log. docs/concepts/election.md explains the lines.

Examples:
  election-demo
  election-demo --election-timeout-ms 3000       ten times slower
  election-demo | grep -E '^Part| persisted '    only the terms and votes on disk";

#[tokio::main(flavor = "current_thread")]
async fn main() -> ExitCode {
    exit_status(run(Arguments::parse()).await)
}

async fn run(arguments: Arguments) -> group::Result<ExitCode> {
    let demo = Demo {
        timeline: Timeline::new(io::stdout()),
        election_timeout: Duration::from_millis(arguments.election_timeout_ms),
        new_runtime: &Runtime::builder,
        interrupt: real_time::shutdown_signal()?.map(drop).boxed_local().shared(),
    };
    let result = demo.run().await;
    if demo.interrupt.peek().is_some() {
        return Ok(ExitCode::from(real_time::INTERRUPTED));
    }
    result?;
    demo.timeline.check_written()?;
    Ok(ExitCode::SUCCESS)
}
