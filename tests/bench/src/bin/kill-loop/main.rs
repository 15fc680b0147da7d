//! `kill-loop`: takes a node away under load, many times, and reports how the group reacted.

mod distribution;
mod turnover;

use std::io::{self, Write};
use std::process::ExitCode;
use std::sync::atomic::Ordering;
use std::time::Duration;

use clap::{Parser, ValueEnum};
use jraft_core::env::{Rng, SeededRng};
use jraft_example::cluster::{self, ClusterArgs, SERVERS, Stage, Verdict, short};
use jraft_example::load::Pace;
use jraft_example::real_time;
use serde::Serialize;

use distribution::Distribution;
use turnover::{Changes, Turnover};

/// Takes a node away under load, again and again, and checks that every acknowledged addition is there once
#[derive(Parser, Debug)]
#[command(name = "kill-loop", version, after_help = EXAMPLES)]
struct Arguments {
    #[command(flatten)]
    cluster: ClusterArgs,
    /// What happens to the node: SIGKILL, or it is told to end, or it only hands leadership over; or members are added, removed and
    /// replaced at random, with SIGKILL in between
    #[arg(long, value_enum, default_value = "kill")]
    how: How,
    /// How many times
    #[arg(long, default_value_t = 50, value_parser = clap::value_parser!(u32).range(1..=10_000))]
    rounds: u32,
    /// As many times as this many minutes allow
    #[arg(long, conflicts_with = "rounds", value_parser = clap::value_parser!(u64).range(1..=1440))]
    minutes: Option<u64>,
    /// Always the leader (the default)
    #[arg(long, conflicts_with = "random")]
    leader: bool,
    /// Any node; only leaders can hand over
    #[arg(long)]
    random: bool,
    /// Choose the same nodes and pauses as another run with this seed
    #[arg(long)]
    seed: Option<u64>,
    /// How many clients add at the same time
    #[arg(long, default_value_t = 4, value_parser = clap::value_parser!(u16).range(1..=512))]
    concurrency: u16,
    /// Fail if any fail-over takes longer
    #[arg(long, default_value_t = 3000)]
    max_ms: u64,
    /// Fail if half of the fail-overs take longer
    #[arg(long, default_value_t = 250)]
    p50_ms: u64,
    /// Fail if more than one of 100 fail-overs takes longer
    #[arg(long, default_value_t = 2000)]
    p99_ms: u64,
}

/// How a leader loses its place, or a node its process.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, ValueEnum)]
#[serde(rename_all = "lowercase")]
enum How {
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
  kill-loop --rounds 50 --leader           how long fail-overs take
  kill-loop --rounds 50 --random --seed 7  any node; the same ones each time
  kill-loop --how stop                     as in a rolling restart: no client sees an error
  kill-loop --how transfer                 how long a planned hand-over takes
  kill-loop --how members --minutes 10     members come and go, and some are killed meanwhile

Exit status: 0 if every acknowledged addition is there once, 1 if not, if fail-overs took too long, or if something else
went wrong, 2 if the command line is wrong, 130 if interrupted. No process is left behind in any case.";

/// The line of JSON at the end.
#[derive(Serialize)]
struct Line {
    rounds: u32,
    way: How,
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

/// Prints the distribution and one line of JSON at the end. Whether everything was as demanded.
async fn run(args: Arguments, stage: &mut Stage) -> io::Result<bool> {
    let seed = args.seed.unwrap_or_else(real_time::random);
    stage.say(&format!("seed {seed}"));
    stage.start().await?;
    let before = stage.client().get().await.map_err(io::Error::other)?;
    let workload = stage.load(args.concurrency, Pace { varied: true, pause: PAUSE, reads: 0 });
    let (rounds, times, changes) = all_rounds(&args, seed, stage).await?;
    let doubts = workload.stop().await;
    let verdict = stage.verify(before, &doubts).await?;
    stage.close();

    let tally = &stage.tally;
    let [acked, unknown, failed] =
        [&tally.acked, &tally.unknown, &tally.failed].map(|count| count.load(Ordering::Relaxed));
    let values_went_back = tally.values_went_back();
    let [p50_ms, p99_ms, max_ms] =
        [0.5, 0.99, 1.0].map(|part| times.quantile(part).as_millis() as u64);
    let line = Line {
        rounds,
        way: args.how,
        victim: if args.random || args.how == How::Members { "random" } else { "leader" },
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
        kept: verdict.is_kept() && values_went_back == 0,
        in_time: p50_ms <= args.p50_ms && p99_ms <= args.p99_ms && max_ms <= args.max_ms,
        changes,
    };
    let mut out = io::stdout();
    times.write(&mut out)?;
    writeln!(out, "{}", serde_json::to_string(&line)?)?;
    Ok(line.kept && line.in_time)
}

/// Answers how many rounds there were, how long nobody led in each of them, and how the members have changed.
async fn all_rounds(
    args: &Arguments,
    seed: u64,
    stage: &mut Stage,
) -> io::Result<(u32, Distribution, Option<Changes>)> {
    let random = SeededRng::new(seed);
    let mut turnover = match args.how {
        How::Members => Some(Turnover::start(stage, random.stream("members")).await?),
        _ => None,
    };
    let mut chance = random.stream("kill-loop");
    let mut times = Distribution::default();
    let (most, lasting) = match args.minutes {
        Some(minutes) => (u32::MAX, Duration::from_secs(60 * minutes)),
        None => (args.rounds, Duration::MAX),
    };
    let started = real_time::now();
    let mut rounds = 0;
    while rounds < most && started.elapsed() < lasting {
        rounds += 1;
        let took = match &mut turnover {
            Some(turnover) => Some(turnover.round(stage, rounds).await?),
            None => {
                let [whom, load, dead] = [chance(), chance(), chance()];
                one_round(stage, args, rounds, whom, [load, dead]).await?
            }
        };
        took.into_iter().for_each(|took| times.add(took));
    }
    let changes = match turnover {
        Some(turnover) => Some(turnover.end(stage).await?),
        None => None,
    };
    Ok((rounds, times, changes))
}

/// Takes one node away and starts it again. Answers how long nobody led, if it was the leader: from a kill to the next
/// acknowledgement, or the longest time without one.
async fn one_round(
    stage: &mut Stage,
    args: &Arguments,
    round: u32,
    whom: u64,
    [load, dead]: [u64; 2],
) -> io::Result<Option<Duration>> {
    stage.run_for(Duration::from_millis(200 + load % 800)).await?;
    let leader = stage.leader().await?;
    if args.how == How::Transfer {
        let gap = stage.hand_over().await?;
        let (from, to) = (stage.name(leader), stage.leader().await?);
        let (to, gap_text) = (stage.name(to), short(gap));
        stage.say(&format!(
            "round {round}: {from} handed over to {to}, {gap_text} without an answer"
        ));
        return Ok(Some(gap));
    }
    let at = if args.random { (whom % SERVERS as u64) as usize } else { leader };
    let name = stage.name(at);
    let (done, took) = if args.how == How::Stop {
        ("stop", stage.stop(at).await?)
    } else {
        ("kill", stage.kill(at).await?)
    };
    if args.random {
        stage.run_for(Duration::from_millis(dead % 500)).await?;
    }
    let next = stage.leader().await?;
    let next = stage.name(next);
    let restart = stage.restart(at).await?;
    let (what, took) = match at == leader {
        true => (format!("the leader; {next} took over after {}", short(took)), Some(took)),
        false => ("a follower".to_owned(), None),
    };
    stage.say(&format!("round {round}: {done} {name}, {what}; {restart}"));
    Ok(took)
}

/// Between two additions of a client: the log must stay short enough to be read again in every round.
const PAUSE: Duration = Duration::from_millis(5);
