//! `kill-loop`: repeatedly takes a node down under load and reports the failover times.

mod distribution;
mod turnover;

use std::io::{self, Write};
use std::process::ExitCode;
use std::sync::atomic::Ordering;
use std::time::Duration;

use clap::{Parser, ValueEnum};
use jraft_core::env::{Rng, SeededRng};
use jraft_example::cluster::{self, ClusterArgs, Harness, SERVERS, Verdict, short};
use jraft_example::load::WorkloadOptions;
use jraft_example::real_time;
use serde::Serialize;

use distribution::Distribution;
use turnover::{Changes, Turnover};

/// Repeatedly take a node down under load, and verify that every acknowledged write is applied
/// exactly once
#[derive(Parser, Debug)]
#[command(name = "kill-loop", version, after_help = EXAMPLES)]
struct Arguments {
    #[command(flatten)]
    cluster: ClusterArgs,
    /// Fault to inject: SIGKILL, graceful shutdown, leadership transfer, or random membership
    /// changes mixed with SIGKILL
    #[arg(long, value_enum, default_value = "kill")]
    how: Mode,
    /// Number of rounds
    #[arg(long, default_value_t = 50, value_parser = clap::value_parser!(u32).range(1..=10_000))]
    rounds: u32,
    /// Run for this many minutes instead of a fixed number of rounds
    #[arg(long, conflicts_with = "rounds", value_parser = clap::value_parser!(u64).range(1..=1440))]
    minutes: Option<u64>,
    /// Always target the leader (the default)
    #[arg(long, conflicts_with = "random")]
    leader: bool,
    /// Target a random node; transfers always target the leader
    #[arg(long)]
    random: bool,
    /// Seed for the choice of nodes and pauses
    #[arg(long)]
    seed: Option<u64>,
    /// Number of concurrent clients
    #[arg(long, default_value_t = 4, value_parser = clap::value_parser!(u16).range(1..=512))]
    concurrency: u16,
    /// Fail if any failover takes longer than this
    #[arg(long, default_value_t = 3000)]
    max_ms: u64,
    /// Fail if the median failover time exceeds this
    #[arg(long, default_value_t = 250)]
    p50_ms: u64,
    /// Fail if the p99 failover time exceeds this
    #[arg(long, default_value_t = 2000)]
    p99_ms: u64,
}

/// The fault that each round injects.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, ValueEnum)]
#[serde(rename_all = "lowercase")]
enum Mode {
    Kill,
    Stop,
    Transfer,
    Members,
}

impl AsRef<ClusterArgs> for Arguments {
    fn as_ref(&self) -> &ClusterArgs {
        &self.cluster
    }
}

const EXAMPLES: &str = "\
Examples:
  kill-loop --rounds 50 --leader           measure failover times
  kill-loop --rounds 50 --random --seed 7  kill random nodes, reproducibly
  kill-loop --how stop                     rolling restart; clients see no errors
  kill-loop --how transfer                 measure leadership transfers
  kill-loop --how members --minutes 10     membership changes with concurrent crashes

Exit status:
  0    every acknowledged write was applied exactly once
  1    verification failed, failovers were too slow, or another error occurred
  2    invalid command line
  130  interrupted

All server processes are stopped on exit.";

/// The final JSON result.
#[derive(Serialize)]
struct Line {
    rounds: u32,
    way: Mode,
    victim: &'static str,
    seed: u64,
    fail_overs: usize,
    p50_ms: u64,
    p99_ms: u64,
    max_ms: u64,
    acked: u64,
    unknown: u64,
    failed: u64,
    values_went_back: u64,
    verdict: Verdict,
    kept: bool,
    in_time: bool,
    #[serde(skip_serializing_if = "Option::is_none")]
    changes: Option<Changes>,
}

#[tokio::main]
async fn main() -> ExitCode {
    cluster::run(run).await
}

/// Runs all rounds, then prints a histogram and one line of JSON. Returns whether all checks
/// passed.
async fn run(args: Arguments, harness: &mut Harness) -> io::Result<bool> {
    let seed = args.seed.unwrap_or_else(real_time::random);
    harness.report(&format!("seed {seed}"));
    harness.start().await?;
    let before = harness.client().get().await.map_err(io::Error::other)?;
    let workload =
        harness.load(args.concurrency, WorkloadOptions { varied: true, pause: PAUSE, reads: 0 });
    let (rounds, times, changes) = all_rounds(&args, seed, harness).await?;
    let unresolved = workload.stop().await;
    let verdict = harness.verify(before, &unresolved).await?;
    harness.close();

    let tally = &harness.tally;
    let [acked, unknown, failed] =
        [&tally.acked, &tally.unknown, &tally.failed].map(|count| count.load(Ordering::Relaxed));
    let values_went_back = tally.values_went_back();
    let [p50_ms, p99_ms, max_ms] =
        [0.5, 0.99, 1.0].map(|part| times.quantile(part).as_millis() as u64);
    let line = Line {
        rounds,
        way: args.how,
        victim: if args.random || args.how == Mode::Members { "random" } else { "leader" },
        seed,
        fail_overs: times.len(),
        p50_ms,
        p99_ms,
        max_ms,
        acked,
        unknown,
        failed,
        values_went_back,
        verdict,
        kept: verdict.is_consistent() && values_went_back == 0,
        in_time: p50_ms <= args.p50_ms && p99_ms <= args.p99_ms && max_ms <= args.max_ms,
        changes,
    };
    let mut out = io::stdout();
    times.write(&mut out)?;
    writeln!(out, "{}", serde_json::to_string(&line)?)?;
    Ok(line.kept && line.in_time)
}

/// Returns the number of rounds, the failover times, and the membership changes, if any.
async fn all_rounds(
    args: &Arguments,
    seed: u64,
    harness: &mut Harness,
) -> io::Result<(u32, Distribution, Option<Changes>)> {
    let random = SeededRng::new(seed);
    let mut turnover = match args.how {
        Mode::Members => Some(Turnover::start(harness, random.stream("members")).await?),
        _ => None,
    };
    let mut rng = random.stream("kill-loop");
    let mut times = Distribution::default();
    let (max, lasting) = match args.minutes {
        Some(minutes) => (u32::MAX, Duration::from_secs(60 * minutes)),
        None => (args.rounds, Duration::MAX),
    };
    let started = real_time::now();
    let mut rounds = 0;
    while rounds < max && started.elapsed() < lasting {
        rounds += 1;
        let took = match &mut turnover {
            Some(turnover) => Some(turnover.round(harness, rounds).await?),
            None => {
                let [whom, load, dead] = [rng(), rng(), rng()];
                one_round(harness, args, rounds, whom, [load, dead]).await?
            }
        };
        took.into_iter().for_each(|took| times.add(took));
    }
    let changes = match turnover {
        Some(turnover) => Some(turnover.end(harness).await?),
        None => None,
    };
    Ok((rounds, times, changes))
}

/// Takes one node down and restarts it, or transfers leadership.
///
/// If the node was the leader, returns the failover time: from a kill to the next acknowledgement,
/// or otherwise the longest interval without one.
async fn one_round(
    harness: &mut Harness,
    args: &Arguments,
    round: u32,
    whom: u64,
    [load, dead]: [u64; 2],
) -> io::Result<Option<Duration>> {
    harness.run_for(Duration::from_millis(200 + load % 800)).await?;
    let leader = harness.leader().await?;
    if args.how == Mode::Transfer {
        let gap = harness.transfer().await?;
        let (from, to) = (harness.name(leader), harness.leader().await?);
        let (to, gap_text) = (harness.name(to), short(gap));
        harness.report(&format!(
            "round {round}: transfer from {from} to {to}; writes paused for {gap_text}"
        ));
        return Ok(Some(gap));
    }
    let at = if args.random { (whom % SERVERS as u64) as usize } else { leader };
    let name = harness.name(at);
    let (done, took) = if args.how == Mode::Stop {
        ("stop", harness.stop(at).await?)
    } else {
        ("kill", harness.kill(at).await?)
    };
    if args.random {
        harness.run_for(Duration::from_millis(dead % 500)).await?;
    }
    let next = harness.leader().await?;
    let next = harness.name(next);
    let restart = harness.restart(at).await?;
    let (what, took) = match at == leader {
        true => (format!("the leader; {next} took over after {}", short(took)), Some(took)),
        false => ("a follower".to_owned(), None),
    };
    harness.report(&format!("round {round}: {done} {name}, {what}; {restart}"));
    Ok(took)
}

/// Delay between a client's writes. Keeps the log short enough to replay in every round.
const PAUSE: Duration = Duration::from_millis(5);
