//! `kill-loop`: repeatedly takes a node down under load and reports the failover times.

mod churn;
mod distribution;
mod pause;

use std::io::{self, Write};
use std::process::ExitCode;
use std::sync::atomic::Ordering;
use std::time::Duration;

use clap::{Parser, ValueEnum};
use jraft_core::env::{Rng, SeededRng};
use jraft_example::cluster::{
    self, ClusterArgs, Harness, INITIAL_CLUSTER_SIZE, Verdict, format_duration,
};
use jraft_example::load::WorkloadOptions;
use jraft_example::real_time;
use serde::Serialize;

use churn::{Changes, Churn};
use distribution::Distribution;

/// Repeatedly take a node down under load, and verify that every acknowledged write is applied
/// exactly once
#[derive(Parser, Debug)]
#[command(name = "kill-loop", version, after_help = EXAMPLES)]
struct Arguments {
    #[command(flatten)]
    cluster: ClusterArgs,
    /// Fault to inject
    #[arg(long, value_enum, default_value = "kill")]
    mode: Mode,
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
    /// Seed for the choice of nodes and delays
    #[arg(long)]
    seed: Option<u64>,
    /// Number of groups in each process. A failover ends when all groups acknowledge writes again.
    /// "The leader" is that of the first group
    #[arg(long, default_value_t = 1, value_parser = clap::value_parser!(u16).range(1..))]
    groups: u16,
    /// Number of concurrent clients; at least one per group is used
    #[arg(long, default_value_t = 4, value_parser = clap::value_parser!(u16).range(1..=512))]
    concurrency: u16,
    /// Fail if any failover takes longer than this; 5000 by default with `--mode pause`
    #[arg(long, default_value_t = 3000, default_value_if("mode", "pause", "5000"))]
    max_ms: u64,
    /// Fail if the median failover time exceeds this; 2000 by default with `--mode pause`
    #[arg(long, default_value_t = 250, default_value_if("mode", "pause", "2000"))]
    p50_ms: u64,
    /// Fail if the p99 failover time exceeds this; 5000 by default with `--mode pause`
    #[arg(long, default_value_t = 2000, default_value_if("mode", "pause", "5000"))]
    p99_ms: u64,
}

/// The fault that each round injects.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, ValueEnum)]
#[serde(rename_all = "lowercase")]
enum Mode {
    /// SIGKILL
    Kill,
    /// SIGKILL, and the loss of the disk
    Wipe,
    /// SIGSTOP
    Pause,
    /// Graceful shutdown
    Stop,
    /// Leadership transfer
    Transfer,
    /// Random membership changes, mixed with SIGKILL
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
  kill-loop --groups 100 --random          kill processes that run 100 groups each
  kill-loop --mode wipe --random           nodes lose their disks, and are repaired
  kill-loop --mode pause                   the leader hangs until it is replaced
  kill-loop --mode stop                    rolling restart; clients see no errors
  kill-loop --mode transfer                measure leadership transfers
  kill-loop --mode members --minutes 10    membership changes with concurrent crashes

Exit status:
  0    every acknowledged write was applied exactly once
  1    verification failed, failovers were too slow, or another error occurred
  2    invalid command line
  130  interrupted

All server processes are stopped on exit.";

/// The final JSON result.
#[derive(Serialize)]
struct Summary {
    rounds: u32,
    mode: Mode,
    victim: &'static str,
    seed: u64,
    clients: u16,
    failovers: usize,
    p50_ms: u64,
    p99_ms: u64,
    max_ms: u64,
    /// Acknowledged writes.
    acked: u64,
    /// Writes with an unknown outcome.
    unknown: u64,
    /// Rejected writes.
    failed: u64,
    /// How often a client received a counter value below its previous value plus the delta that it
    /// had just added.
    non_monotonic_responses: u64,
    verdict: Verdict,
    consistent: bool,
    within_limits: bool,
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
    harness.set_group_count(args.groups)?;
    harness.start().await?;
    if args.mode == Mode::Wipe {
        harness.wait_until_ready().await?;
    }
    let initial_values = harness.read_counters().await?;
    let clients = args.concurrency.max(args.groups);
    let options = WorkloadOptions { vary_deltas: true, pause: WRITE_INTERVAL, read_percent: 0 };
    let workload = match args.mode {
        Mode::Pause => pause::start_workload(harness, clients, options),
        _ => harness.start_workload(clients, options),
    };
    let (rounds, times, changes) = run_rounds(&args, seed, harness).await?;
    workload.stop().await;
    let verdict = harness.verify(&initial_values).await?;
    harness.close_display();

    let workload_stats = &harness.workload_stats;
    let [acked, unknown, failed] =
        [&workload_stats.acked, &workload_stats.unknown, &workload_stats.failed]
            .map(|count| count.load(Ordering::Relaxed));
    let non_monotonic_responses = workload_stats.non_monotonic_responses();
    let [p50_ms, p99_ms, max_ms] =
        [0.5, 0.99, 1.0].map(|quantile| times.quantile(quantile).as_millis() as u64);
    let is_within_limits = check_limits(&args, p50_ms, p99_ms, max_ms)?;
    let summary = Summary {
        rounds,
        mode: args.mode,
        victim: if args.random || args.mode == Mode::Members { "random" } else { "leader" },
        seed,
        clients,
        failovers: times.len(),
        p50_ms,
        p99_ms,
        max_ms,
        acked,
        unknown,
        failed,
        non_monotonic_responses,
        verdict,
        consistent: verdict.is_consistent() && non_monotonic_responses == 0,
        within_limits: is_within_limits,
        changes,
    };
    let mut out = io::stdout();
    times.write(&mut out)?;
    writeln!(out, "{}", serde_json::to_string(&summary)?)?;
    Ok(summary.consistent && summary.within_limits)
}

/// Prints each limit that the failover times exceed. Returns whether they are within all limits.
fn check_limits(args: &Arguments, p50_ms: u64, p99_ms: u64, max_ms: u64) -> io::Result<bool> {
    let limits =
        [("p50", p50_ms, args.p50_ms), ("p99", p99_ms, args.p99_ms), ("max", max_ms, args.max_ms)];
    let mut is_within_limits = true;
    for (name, actual_ms, limit_ms) in limits {
        if actual_ms > limit_ms {
            let problem = format!("the {name} failover time of {actual_ms} ms is too long");
            writeln!(io::stderr(), "{problem}: --{name}-ms is {limit_ms}")?;
            is_within_limits = false;
        }
    }
    Ok(is_within_limits)
}

/// Returns the number of rounds, the failover times, and the membership changes, if any.
async fn run_rounds(
    args: &Arguments,
    seed: u64,
    harness: &mut Harness,
) -> io::Result<(u32, Distribution, Option<Changes>)> {
    let random = SeededRng::new(seed);
    // In `Members` mode, `Churn` runs the rounds: it changes the membership and kills nodes.
    let mut churn = match args.mode {
        Mode::Members => Some(Churn::start(harness, random.stream("members")).await?),
        _ => None,
    };
    let mut rng = random.stream("kill-loop");
    let mut times = Distribution::default();
    let (max_rounds, max_duration) = match args.minutes {
        Some(minutes) => (u32::MAX, Duration::from_secs(60 * minutes)),
        None => (args.rounds, Duration::MAX),
    };
    let started = real_time::now();
    let mut rounds = 0;
    while rounds < max_rounds && started.elapsed() < max_duration {
        rounds += 1;
        let failover = match &mut churn {
            Some(churn) => Some(churn.run_round(harness, rounds).await?),
            None => {
                let [victim_draw, uptime_draw, downtime_draw] = [rng(), rng(), rng()];
                run_round(harness, args, rounds, victim_draw, [uptime_draw, downtime_draw]).await?
            }
        };
        failover.into_iter().for_each(|failover| times.add(failover));
    }
    let changes = match churn {
        Some(churn) => Some(churn.finish(harness).await?),
        None => None,
    };
    Ok((rounds, times, changes))
}

/// Takes one node down and brings it back, or transfers leadership.
///
/// Returns the failover time, or `None` if the node was a follower of the only group. After a kill,
/// the failover time is the time until the next acknowledged write. After a pause, a graceful
/// shutdown or a transfer, it is the longest interval between acknowledged writes.
///
/// The `*_draw` arguments are random numbers. They select the node, the delay before the fault, and
/// the extra time for which the node stays down.
async fn run_round(
    harness: &mut Harness,
    args: &Arguments,
    round: u32,
    victim_draw: u64,
    [uptime_draw, downtime_draw]: [u64; 2],
) -> io::Result<Option<Duration>> {
    harness.run_for(Duration::from_millis(200 + uptime_draw % 800)).await?;
    let leader = harness.wait_for_leader().await?;
    if args.mode == Mode::Transfer {
        let gap = harness.transfer_leadership().await?;
        let (from, to) = (harness.address(leader), harness.wait_for_leader().await?);
        let (to, gap_text) = (harness.address(to), format_duration(gap));
        harness.report(&format!(
            "round {round}: transfer from {from} to {to}; writes paused for {gap_text}"
        ));
        return Ok(Some(gap));
    }
    let index =
        if args.random { (victim_draw % INITIAL_CLUSTER_SIZE as u64) as usize } else { leader };
    let name = harness.address(index);
    let mut paused_server = None;
    let (action, failover) = match args.mode {
        Mode::Stop => ("stop", harness.stop(index).await?),
        Mode::Pause => {
            let (server, failover) = pause::pause(harness, index).await?;
            paused_server = Some(server);
            ("pause", failover)
        }
        Mode::Wipe => {
            let failover = harness.kill(index).await?;
            harness.cluster.wipe(index)?;
            ("wipe", failover)
        }
        _ => ("kill", harness.kill(index).await?),
    };
    if args.random {
        harness.run_for(Duration::from_millis(downtime_draw % 500)).await?;
    }
    let new_leader = harness.wait_for_leader().await?;
    let new_leader = harness.address(new_leader);
    let recovery = match paused_server {
        Some(server) => {
            drop(server);
            "resumed".to_owned()
        }
        None => harness.restart(index).await?.to_string(),
    };
    if matches!(args.mode, Mode::Wipe | Mode::Pause) {
        // Until the node is ready again, its groups cannot tolerate another failure.
        harness.wait_until_ready().await?;
    }
    let (description, failover) = match index == leader {
        true => (
            format!("the leader; {new_leader} took over after {}", format_duration(failover)),
            Some(failover),
        ),
        // The node may have been the leader of other groups.
        false => ("a follower".to_owned(), (args.groups > 1).then_some(failover)),
    };
    harness.report(&format!("round {round}: {action} {name}, {description}; {recovery}"));
    Ok(failover)
}

/// Delay between a client's writes. The delay keeps the log short, which matters because a node
/// restarts and replays its log in every round.
const WRITE_INTERVAL: Duration = Duration::from_millis(5);
