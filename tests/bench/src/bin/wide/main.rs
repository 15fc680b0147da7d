//! `wide`: times each kind of call through each interface, and prints the worst ratio first.
//!
//! This process only coordinates. Each *section* runs in a new process, of this build or of an
//! older one, and prints its [rows](table::Row) as JSON.
#![allow(clippy::disallowed_methods, reason = "the load runs in real time")]

mod calls;
mod cases;
mod deployment;
mod growth;
mod interfaces;
mod measure;
mod peers;
mod section;
mod states;
mod table;

use std::io::{self, BufRead, BufReader};
use std::path::{Path, PathBuf};
use std::process::{Command, ExitCode, Stdio};
use std::time::Duration;

use clap::{Parser, ValueEnum, value_parser};
use indicatif::{ProgressBar, ProgressStyle};
use jraft_cluster::BoxError;
use jraft_example::logging::exit_status;

use self::calls::Inputs;
use self::section::Section;
use self::states::{InMap, InRows, InSqlite, State};
use self::table::{Results, Row};

/// Time each kind of call through each interface, and print the worst ratio first
#[derive(Parser)]
#[command(after_help = HELP)]
struct Args {
    /// Measure only the cases that have all words of one of these filters [default: all cases]
    #[arg(value_name = "FILTER")]
    filters: Vec<String>,
    /// Omit the cases that have one of these words
    #[arg(long, value_name = "WORD", value_delimiter = ',')]
    skip: Vec<String>,
    /// Number of times to measure each case; the table shows medians
    #[arg(long, default_value_t = 3, value_parser = value_parser!(u32).range(1..=1000))]
    rounds: u32,
    /// Duration of each measurement, in seconds
    #[arg(long, default_value = "0.5", value_parser = parse_seconds)]
    seconds: Duration,
    /// Number of records in the state
    #[arg(long, default_value_t = 50_000, value_parser = value_parser!(u64).range(4000..=100_000_000))]
    records: u64,
    /// Seed of the records and of the calls
    #[arg(long, default_value_t = 1)]
    seed: u64,
    /// Alternate with the programs of another build in this directory, and show the gain
    #[arg(long, value_name = "DIR")]
    compare: Option<PathBuf>,
    /// The directory with the programs of tests/bench/peers, which tests/bench/wide.sh builds
    #[arg(long, value_name = "DIR")]
    peers: Option<PathBuf>,
    #[arg(long, hide = true)]
    section: Option<SectionName>,
}

const HELP: &str = "\
A case is named by its words: STATE CALL xCALLERS INTERFACE [secret].
  STATE      app, sqlite, rows
  CALL       put-one, put-once (propose_once), put-many, put-blob (256 KiB), take-many (a large reply),
             get-one, get-local, get-many, search (reads every record), put-beside-gets,
             put-beside-searches. `many` is 1,000 records
  INTERFACE  leader, follower, client, sharded (the client of a cluster), admin (jraft-admin)
The cases with the word `peer` run beside other systems. Those with `growth` measure operations such as
a restart, with ten times as many records.

`ratio` is `cost` divided by `reference`, so lower is better. Both are in microseconds per call:
  no Raft     CPU time of all members, or the latency of a single caller. The reference is an empty call
              to an `App`, plus `plain`, the same work without Raft, for each member that executes it
  alone       time between two calls, with the other load and without it
  10 x small  duration, or peak memory in KiB, with the large state and with the small one
  a system    time between two calls

The three members share one process, and keep their data in $TMPDIR. A call that returns the wrong
number of records, or any error but an overload, ends the run with status 1.

Examples:
  tests/bench/wide.sh                           build everything, and measure all cases
  wide 'sqlite get-one' --skip peer,admin       reads of one row, through each interface
  wide put-many --compare old --seed 7          alternate with the programs in `old`
  wide growth --rounds 1                        operations on a large state";

#[derive(Clone, Copy, ValueEnum)]
enum SectionName {
    App,
    Sqlite,
    Rows,
    Peers,
}

impl Args {
    fn selects(&self, label: &str) -> bool {
        let has = |word: &str| label.split(' ').any(|own| own == word);
        let matches = |filter: &String| filter.split_whitespace().all(has);
        (self.filters.is_empty() || self.filters.iter().any(matches))
            && !self.skip.iter().any(|word| has(word))
    }

    fn inputs(&self, records: u64) -> Inputs {
        Inputs { rng: fastrand::Rng::with_seed(self.seed), records }
    }
}

fn parse_seconds(text: &str) -> Result<Duration, &'static str> {
    let seconds = text.parse().ok().filter(|seconds| (0.01..=3600.0).contains(seconds));
    seconds.map(Duration::from_secs_f64).ok_or("expected a number from 0.01 to 3600")
}

fn main() -> ExitCode {
    let args = Args::parse();
    let result = match args.section {
        None => coordinate(&args),
        Some(SectionName::App) => run_state::<InMap>(&args, "app"),
        Some(SectionName::Sqlite) => run_state::<InSqlite>(&args, "sqlite"),
        Some(SectionName::Rows) => run_state::<InRows>(&args, "rows"),
        Some(SectionName::Peers) => peers::run(&args),
    };
    exit_status(result.map(|()| ExitCode::SUCCESS).map_err(|error| error as _))
}

fn run_state<S: State>(args: &Args, state: &str) -> Result<(), BoxError> {
    tokio::runtime::Builder::new_multi_thread().enable_all().build()?.block_on(async {
        // This comes first, because it measures the peak memory of the process.
        growth::run::<S>(args, state).await?;
        for has_secret in [false, true] {
            Section::new(args, state, has_secret).run::<S>().await?;
        }
        Ok(())
    })
}

fn coordinate(args: &Args) -> Result<(), BoxError> {
    let sections = SectionName::value_variants();
    let style = ProgressStyle::with_template("{bar:30} {pos}/{len}, {elapsed}  {msg}")?;
    let progress =
        ProgressBar::new(u64::from(args.rounds) * sections.len() as u64).with_style(style);
    let (mut new, mut old) = (Results::new(), Results::new());
    for section in (0..args.rounds).flat_map(|_| sections) {
        run_section(&std::env::current_exe()?, *section, &mut new, &progress)?;
        if let Some(dir) = &args.compare {
            run_section(&dir.join("wide"), *section, &mut old, &progress)?;
        }
        progress.inc(1);
    }
    progress.finish_and_clear();
    if new.is_empty() {
        return Err("no case matches; `--help` lists the words".into());
    }
    Ok(table::write(&mut io::stdout(), &new, &old)?)
}

/// Runs `section` in `program`, with the arguments of this process.
fn run_section(
    program: &Path,
    section: SectionName,
    results: &mut Results,
    progress: &ProgressBar,
) -> Result<(), BoxError> {
    let name = section.to_possible_value().expect("no section is hidden");
    let mut command = Command::new(program);
    command.args(["--section", name.get_name()]).args(std::env::args_os().skip(1));
    let child = command.stdout(Stdio::piped()).spawn();
    let mut child = child.map_err(|error| format!("cannot run {}: {error}", program.display()))?;
    for line in BufReader::new(child.stdout.take().ok_or("stdout is not a pipe")?).lines() {
        let row: Row = serde_json::from_str(&line?)?;
        progress.set_message(row.label.clone());
        results.entry(row.label.clone()).or_default().push(row);
    }
    match child.wait()? {
        status if status.success() => Ok(()),
        status => Err(format!("{} has failed with {status}", program.display()).into()),
    }
}

/// Returns the path of another program of this build.
fn sibling(name: &str) -> io::Result<PathBuf> {
    Ok(std::env::current_exe()?.with_file_name(name))
}
