//! `jraft-bench app`: measures the calls of an `App`, on the members and from a remote client.
//!
//! This process only coordinates. In each round it starts a new [`group`] of [`worker`] processes,
//! runs each [`case`] on them, and verifies the counter.

mod case;
mod delay;
mod flood;
mod footprint;
mod group;
mod protocol;
mod report;
#[cfg(feature = "sqlite")]
mod sqlite;
pub(crate) mod worker;

use std::error::Error;
use std::io;
use std::path::PathBuf;
use std::process::ExitCode;
use std::time::Duration;

use clap::{Args, value_parser};
use indicatif::{ProgressBar, ProgressStyle};
use jraft_core::NodeOptions;
use jraft_example::real_time;
use jraft_example::settings::Settings;

use case::Cases;
use footprint::Footprint;
use group::{Group, Program};
use report::Row;

type Result<T> = std::result::Result<T, Box<dyn Error>>;

#[derive(Args, Debug)]
#[command(after_help = HELP)]
pub(crate) struct AppArgs {
    /// The cases to measure: `CALL:PLACE:CALLERS[@RATE]`
    #[arg(value_name = "CASE", default_value = "propose:leader,follower,all,client:64,1024")]
    cases: Vec<Cases>,
    /// Number of times to run all cases, each time on a new group
    #[arg(long, default_value_t = 3, value_parser = value_parser!(u32).range(1..=1000))]
    rounds: u32,
    /// Duration of each measurement, in seconds
    #[arg(long, default_value = "2", value_parser = parse_seconds)]
    seconds: Duration,
    /// Warm-up before each measurement, in seconds
    #[arg(long, value_name = "SECONDS", default_value = "0.3", value_parser = parse_seconds)]
    warmup: Duration,
    /// Run this many groups in each process, and also report what they cost while idle
    #[arg(long, value_name = "N", value_parser = value_parser!(u32).range(1..=1_000_000))]
    groups: Option<u32>,
    /// Idle time before the first case, in seconds. CPU time is measured in its second half
    #[arg(long, value_name = "SECONDS", default_value = "2", value_parser = parse_seconds)]
    idle: Duration,
    /// After the last case, kill the member with the most leaders, and measure the failover
    #[arg(long, requires = "groups")]
    kill: bool,
    #[command(flatten)]
    setup: worker::Setup,
    /// Also measure another worker program in each round; may be repeated. COMMAND is split at
    /// spaces
    #[arg(long, value_name = "NAME=COMMAND")]
    compare: Vec<Program>,
    /// Also write the result of each round to this file
    #[arg(long, value_name = "FILE")]
    csv: Option<PathBuf>,
    /// Also write the second table to this file, with the maximum over the processes
    #[arg(long, value_name = "FILE", requires = "groups")]
    footprint_csv: Option<PathBuf>,
    /// Node options.
    #[command(flatten)]
    settings: Settings,
}

const HELP: &str = "\
A case is CALL:PLACE:CALLERS. Each part can be a comma-separated list, which selects all combinations.
  CALL     propose, once (propose_once with a new request ID), read (linearizable),
           get and local (read and read_local on a member; with --sqlite, of one row by its key)
  PLACE    leader, follower, all (divided among the members), client (a fourth process)
  CALLERS  N       closed loop: N tasks, each of which waits for its call before it makes the next
           N@RATE  open loop: RATE calls per second, at most N in flight. Latency is measured from
                   the scheduled time of a call, so it includes any delay in starting it

Three members run on loopback with fsync, with their data in $TMPDIR. The table shows medians over
the rounds. `cpu us` is the CPU time of all processes per call. The exit status is 1 if the counter
does not match the acknowledged writes.

With --groups, the groups of a process share one runtime, port and data directory, and each call
goes to a random group. `leader` and `follower` refer to the first group, so prefer `all` and
`client`. A second table shows each round, with one value per process where they differ. `start ms`
and `failover ms` end when every group has a leader.

Examples:
  jraft-bench app                                        writes in all four places
  jraft-bench app propose,once,read:follower:1,64        three calls on a follower
  jraft-bench app propose:client:4096@50000              latency at 50,000 writes per second
  jraft-bench app propose:all:1023 --groups 1000 --kill  1,000 groups, and their failover
  jraft-bench app propose:leader:64 --watchers 1000      writes beside 1,000 long polls
  jraft-bench app --compare 'old=/tmp/jraft-bench worker'        alternate with another build
  perf record -g jraft-bench app once:leader:1024 --rounds 1 --seconds 10";

fn parse_seconds(text: &str) -> std::result::Result<Duration, &'static str> {
    let seconds = text.parse().ok().filter(|seconds| (0.0..=86_400.0).contains(seconds));
    seconds.map(Duration::from_secs_f64).ok_or("expected a number from 0 to 86400")
}

/// Runs all rounds and prints the medians.
pub(crate) async fn run(args: &AppArgs) -> Result<ExitCode> {
    args.settings.apply_to(NodeOptions::default())?;
    let (rows, footprints) = tokio::select! {
        biased;
        signal = real_time::shutdown_signal()? => return Err(format!("stopped by {signal}").into()),
        results = run_rounds(args) => results?,
    };
    report::write_medians(&mut io::stdout(), &rows)?;
    if !footprints.is_empty() {
        report::write_footprints(&mut io::stdout(), &footprints)?;
    }
    if let Some(path) = &args.csv {
        report::write_csv(&mut fs_err::File::create(path)?, &rows)?;
    }
    if let Some(path) = &args.footprint_csv {
        report::write_footprint_csv(&mut fs_err::File::create(path)?, &footprints)?;
    }
    Ok(ExitCode::SUCCESS)
}

async fn run_rounds(args: &AppArgs) -> Result<(Vec<Row>, Vec<Footprint>)> {
    let mut arguments = args.settings.to_arguments();
    arguments.extend(args.setup.to_arguments());
    let programs = [&[Program::jraft(arguments)?], &args.compare[..]].concat();
    let cases: Vec<_> = args.cases.iter().flat_map(|cases| &cases.0).collect();
    let steps = u64::from(args.rounds) * (programs.len() * cases.len()) as u64;
    let style = ProgressStyle::with_template("{bar:30} {pos}/{len}, {eta} left  {msg}")?;
    let progress = ProgressBar::new(steps).with_style(style);
    let (mut rows, mut footprints) = (Vec::new(), Vec::new());
    for round in 1..=args.rounds {
        for program in &programs {
            let mut group = Group::spawn(program, args.groups)?;
            let footprint = match args.groups {
                Some(groups) => Some(group.measure_idle(groups, args.idle).await?),
                None => None,
            };
            group.wait_until_ready().await?;
            for &&case in &cases {
                progress.set_message(format!("round {round}: {} {case}", program.name));
                rows.extend(group.measure(case, args.warmup, args.seconds).await?);
                progress.inc(1);
            }
            if let Some(mut footprint) = footprint {
                group.record_peak_memory(&mut footprint);
                if let Some(groups) = args.groups.filter(|_| args.kill) {
                    footprint.failover = Some(group.measure_failover(groups).await?);
                }
                footprints.push(footprint);
            }
            group.stop().await?;
        }
    }
    progress.finish_and_clear();
    Ok((rows, footprints))
}
