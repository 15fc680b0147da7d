//! The `sim` command, which simulates Raft groups. It also replays a failing plan (the workload and
//! faults of one run), and shrinks it to a smaller one that still fails. See `sim --help`.
#![allow(clippy::print_stderr, reason = "a command-line tool")]

/// Like `print!`, but exits silently if standard output is closed, for example by `head`.
macro_rules! out {
    ($($args:tt)*) => { crate::output::write(format_args!($($args)*)) };
}

/// Like `out!`, with a newline.
macro_rules! outln {
    ($($args:tt)*) => { crate::output::write(format_args!("{}\n", format_args!($($args)*))) };
}

mod args;
mod batch;
mod causes;
mod depose;
mod failure;
mod output;
mod progress;
mod real_time;
mod summary;

use std::fs;
use std::num::NonZeroUsize;
use std::path::{Path, PathBuf};
use std::process::ExitCode;
use std::thread::available_parallelism;
use std::time::Duration;

use clap::Parser;
use jraft_sim::plan::Plan;
use jraft_sim::plan::shrink::{Violation, invariant_name, shrink};

use args::{Arguments, Command, CommonArgs, ReplayArgs, RunArgs, Seeds, ShrinkArgs, SoakArgs};
use batch::{Batch, RunError, RunResult, Until, run_plan};
use progress::Progress;
use summary::Summary;

/// The exit status if a simulation violated an invariant.
const EXIT_VIOLATION: u8 = 1;

/// The exit status if the command line or a plan is invalid, or a file cannot be written.
const EXIT_USAGE: u8 = 2;

/// The number of timeline lines that `sim replay` prints for a violation by default.
const DEFAULT_TIMELINE_LINES: usize = 60;

/// The maximum number of failures that are reported in full and saved. The others are only listed.
const MAX_REPORTED: usize = 20;

fn main() -> ExitCode {
    // `Ok(true)` means that an invariant was violated.
    let result = match Arguments::parse().command {
        Command::Run(args) => {
            batch_from_args(&args).and_then(|batch| run_batch(&batch, &args.common))
        }
        Command::Soak(args) => soak(&args),
        Command::Replay(args) => replay(&args),
        Command::Shrink(args) => shrink_plan(&args),
        Command::Causes(args) => causes::run(&args, thread_count(args.threads)),
        Command::Show { seed, variant } => {
            out!("{}", variant.plan(seed));
            Ok(false)
        }
    };
    match result {
        Ok(false) => ExitCode::SUCCESS,
        Ok(true) => ExitCode::from(EXIT_VIOLATION),
        Err(error) => {
            eprintln!("{error}");
            ExitCode::from(EXIT_USAGE)
        }
    }
}

fn batch_from_args(args: &RunArgs) -> Result<Batch, String> {
    let RunArgs { seed, seeds, hours, common } = args;
    let single_seed = seed.map(|seed| Seeds { first: seed, end: seed.saturating_add(1) });
    let seeds = single_seed.or(*seeds).unwrap_or(Seeds { first: 1, end: 101 });
    let nanos_per_hour = 3600e9;
    let (first_seed, until) = match hours {
        None => (seeds.first, Until::Seed(seeds.end)),
        Some(hours) => (1, Until::SimulatedNanos((hours * nanos_per_hour) as u64)),
    };
    let max_runs = if hours.is_some() { u64::MAX } else { seeds.end - seeds.first };
    let threads = threads(common).min(usize::try_from(max_runs).unwrap_or(usize::MAX));
    let CommonArgs { variant, fail_fast, .. } = *common;
    Ok(Batch { variant, first_seed, until, threads, fail_fast })
}

fn threads(common: &CommonArgs) -> usize {
    thread_count(common.threads)
}

fn thread_count(requested: Option<NonZeroUsize>) -> usize {
    requested.or_else(|| available_parallelism().ok()).map_or(1, Into::into)
}

/// Runs new seeds for a given number of minutes. Returns whether an invariant was violated.
fn soak(args: &SoakArgs) -> Result<bool, String> {
    let first_seed = args.from.unwrap_or_else(real_time::fresh_seed);
    eprintln!("starting at seed {first_seed}");
    let until = Until::RealTime(Duration::from_secs(args.minutes * 60));
    let (threads, fail_fast) = (threads(&args.common), args.common.fail_fast);
    run_batch(
        &Batch { variant: args.common.variant, first_seed, until, threads, fail_fast },
        &args.common,
    )
}

/// Runs a batch of simulations, printing failures immediately and a summary at the end. Returns
/// whether an invariant was violated.
fn run_batch(batch: &Batch, common: &CommonArgs) -> Result<bool, String> {
    let dir = common.out.clone().unwrap_or_else(failure::default_dir);
    let mut failures = 0;
    let mut progress = Progress::new();
    let summary = batch.run(&mut progress, |result, progress| {
        let Some(error) = result.violation() else { return };
        failures += 1;
        if failures <= MAX_REPORTED {
            progress.clear();
            let timeline_lines = if failures == 1 { common.timeline } else { 0 };
            print_failure(&batch.variant.plan(result.seed), result, error, &dir, timeline_lines);
        }
    });
    progress.clear();
    out!("{}", summary.table());
    if common.json {
        outln!("{}", summary.json());
    }
    Ok(!summary.violations.is_empty())
}

fn print_failure(plan: &Plan, result: &RunResult, error: &str, dir: &Path, timeline_lines: usize) {
    outln!("seed {}: {error}", result.seed);
    if timeline_lines > 0 {
        outln!(
            "{}",
            failure::rerun_with_timeline(plan, result.outcome.as_ref().ok(), timeline_lines)
        );
    }
    match failure::save_plan(plan, error, dir) {
        Ok(path) => outln!("{}\n", failure::next_steps(&path)),
        Err(error) => outln!("cannot write the plan to {}: {error}\n", dir.display()),
    }
}

fn read_plan(path: &Path) -> Result<Plan, String> {
    let with_path = |error: String| format!("{}: {error}", path.display());
    let text = fs::read_to_string(path).map_err(|error| with_path(error.to_string()))?;
    text.parse().map_err(with_path)
}

fn replay(args: &ReplayArgs) -> Result<bool, String> {
    let plan = read_plan(&args.plan)?;
    let with_timeline = true;
    let report = match run_plan(&plan, with_timeline) {
        Ok(report) => report,
        Err(RunError::Plan(reason)) => return Err(format!("{}: {reason}", args.plan.display())),
        Err(panic) => {
            outln!("{panic}");
            return Ok(true);
        }
    };
    let timeline_lines =
        args.timeline.or_else(|| report.violation.as_ref().map(|_| DEFAULT_TIMELINE_LINES));
    if let Some(timeline_lines) = timeline_lines {
        outln!("{}", report.timeline.show(timeline_lines));
    }
    let mut summary = Summary::new(plan.seed);
    summary.threads = 1;
    summary.add(&report);
    out!("{}", summary.format_counts());
    let expected = plan.expect.as_deref();
    match &report.violation {
        None => outln!("no violation"),
        Some(violation) => outln!("violation: {violation}"),
    }
    let violation = report.violation.as_deref().map(invariant_name);
    if let Some(expected) = expected {
        let verdict =
            if violation.as_deref() == Some(expected) { "reproduced" } else { "did not reproduce" };
        outln!("{verdict} the expected violation: {expected}");
    }
    Ok(report.violation.is_some())
}

fn shrink_plan(args: &ShrinkArgs) -> Result<bool, String> {
    let plan = read_plan(&args.plan)?;
    let with_timeline = false;
    let mut run = |plan: &Plan| match run_plan(plan, with_timeline) {
        Ok(report) => report.violation.map(|text| Violation { text, at: report.time }),
        Err(panic @ RunError::Panic(_)) => {
            Some(Violation { text: panic.to_string(), at: u64::MAX })
        }
        Err(RunError::Plan(_)) => None,
    };
    let mut print_progress = |line: &str| eprintln!("{line}");
    // `budget` is the maximum number of runs.
    let shrunk = shrink(&plan, args.budget, &mut run, &mut print_progress);
    let shrunk = shrunk.map_err(|reason| format!("{}: {reason}", args.plan.display()))?;
    let path = args.out.clone().unwrap_or_else(|| shrunk_path(&args.plan));
    let result = fs::write(&path, shrunk.plan.to_string());
    result.map_err(|error| format!("{}: {error}", path.display()))?;
    out!("{}", shrunk.plan);
    outln!("written to {}\n{}", path.display(), failure::next_steps(&path));
    Ok(false)
}

fn shrunk_path(plan: &Path) -> PathBuf {
    plan.with_extension("small.plan")
}
