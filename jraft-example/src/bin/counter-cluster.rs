//! `counter-cluster`: a fault tolerance demo with three server processes.
//!
//! While clients generate load, the demo transfers leadership, kills and restarts the leader, and
//! replaces a follower. It then verifies the counter, kills all servers at once, restarts them, and
//! verifies the counter again.

use std::env::args;
use std::io;
use std::process::ExitCode;
use std::sync::atomic::Ordering;
use std::time::Duration;

use clap::Parser;
use indicatif::HumanCount;
use jraft_core::client::GroupClient;
use jraft_example::cluster::{
    self, ClusterArgs, Harness, INITIAL_CLUSTER_SIZE, Verdict, format_duration,
};
use jraft_example::counter::Counter;
use jraft_example::load::WorkloadOptions;
use jraft_example::logging::print_error;
use jraft_example::real_time;

/// Run a three-node replicated counter, inject failures, and verify that no acknowledged write is
/// lost
#[derive(Parser, Debug)]
#[command(name = "counter-cluster", version, after_help = EXAMPLES)]
struct Arguments {
    #[command(flatten)]
    cluster: ClusterArgs,
    /// Duration of the workload, in seconds
    #[arg(long, default_value_t = 15, value_parser = clap::value_parser!(u64).range(3..=3600))]
    seconds: u64,
    /// Number of concurrent clients
    #[arg(long, default_value_t = 32, value_parser = clap::value_parser!(u16).range(1..=512))]
    concurrency: u16,
}

impl AsRef<ClusterArgs> for Arguments {
    fn as_ref(&self) -> &ClusterArgs {
        &self.cluster
    }
}

const EXAMPLES: &str = "\
Examples:
  counter-cluster                     run the demo (under 30 seconds)
  counter-cluster --data /tmp/three   keep data and logs; the next run resumes from them
  counter-cluster --set election_timeout_ms=300

Exit status:
  0    every acknowledged write was applied exactly once
  1    verification failed, or another error occurred
  2    invalid command line
  130  interrupted

All server processes are stopped on exit.";

#[tokio::main]
async fn main() -> ExitCode {
    if let Some(name) = args().nth(1)
        && let Some(command) = command_for_other_program(&name)
    {
        let rest: Vec<String> = args().skip(2).collect();
        let command = if rest.is_empty() {
            command.to_owned()
        } else {
            format!("{command} -- {}", rest.join(" "))
        };
        print_error(format_args!("{name} is a separate binary; run: {command}"));
        return ExitCode::from(2);
    }
    cluster::run(run_demo).await
}

/// Returns the command that the user meant by `cargo run NAME`.
fn command_for_other_program(name: &str) -> Option<&'static str> {
    match name {
        "counter" => Some("cargo run --bin counter"),
        "election" | "election-demo" => Some("cargo run --bin election-demo"),
        "kill-loop" => Some("cargo run --release -p jraft-bench --bin kill-loop"),
        _ => None,
    }
}

/// Runs the demo. Returns whether verification succeeded.
async fn run_demo(args: Arguments, harness: &mut Harness) -> io::Result<bool> {
    if cfg!(debug_assertions) {
        harness.report("this is a debug build, which is slow; for real speed: cargo run --release");
    }
    let dir = harness.cluster.dir().display().to_string();
    harness.report(&format!("starting three server processes, data in {dir}"));
    let status_port = harness.cluster.serve_dashboard().await.map_err(io::Error::other)?;
    harness.report(&format!("dashboard: http://{}", status_port.address()));
    let leader = harness.start().await?;

    let client = harness.client();
    let initial_value = client.query(()).await.map_err(io::Error::other)?;
    harness.report(&format!(
        "starting {} clients that increment the counter in a loop",
        args.concurrency
    ));
    let duration = Duration::from_secs(args.seconds);
    let started = real_time::now();
    let workload = harness.start_workload(args.concurrency, WorkloadOptions::default());
    harness.run_until(started + duration.mul_f64(0.15)).await?;

    let old_leader = current_leader(harness, leader).await?;
    let write_pause = harness.transfer_leadership().await?;
    let new_leader = harness.wait_for_leader().await?;
    harness.report(&format!(
        "leadership transferred from {} to {}; writes paused for {}",
        harness.address(old_leader),
        harness.address(new_leader),
        format_duration(write_pause)
    ));
    harness.run_until(started + duration.mul_f64(0.3)).await?;

    let victim = current_leader(harness, new_leader).await?;
    let failover = kill_leader(harness, victim).await?;
    check_linearizable_read(harness, &client, initial_value).await?;
    harness.run_until(started + duration.mul_f64(0.5)).await?;

    let name = harness.address(victim);
    harness.report(&format!("restarting {name}"));
    let restart = harness.restart(victim).await?;
    harness.report(&format!("{name} restarted: {restart}"));
    harness.run_until(started + duration.mul_f64(0.65)).await?;

    let catch_up_time = replace_follower(harness).await?;
    harness.run_until(started + duration).await?;

    let elapsed = started.elapsed();
    workload.stop().await;
    harness.report("workload finished; verifying the counter against the acknowledged writes");
    let verdict = harness.verify(&[initial_value]).await?;
    harness.report("killing all three servers (SIGKILL), then restarting and verifying again");
    harness.cluster.kill_all().await?;
    harness.start().await?;
    let verdict_after_restart = harness.verify(&[initial_value]).await?;
    harness.close_display();
    report_stats(harness, &Timings { elapsed, write_pause, failover, catch_up_time }).await;
    Ok(report_verdict(harness, initial_value, verdict, verdict_after_restart))
}

/// Returns the current leader, and reports a leader change if it is not `expected`.
async fn current_leader(harness: &mut Harness, expected: usize) -> io::Result<usize> {
    let leader = harness.wait_for_leader().await?;
    if leader != expected {
        harness.report(&format!("leadership moved to {}", harness.address(leader)));
    }
    Ok(leader)
}

/// Kills the leader `victim`. Returns the time until the next write was acknowledged.
async fn kill_leader(harness: &mut Harness, victim: usize) -> io::Result<Duration> {
    harness.report(&format!("killing the leader {} (SIGKILL)", harness.address(victim)));
    let failover = harness.kill(victim).await?;
    let new_leader = harness.wait_for_leader().await?;
    let name = harness.address(new_leader);
    let failover_text = format_duration(failover);
    harness.report(&format!(
        "{name} is the new leader; first write acknowledged {failover_text} after the kill"
    ));
    Ok(failover)
}

/// Kills a follower and replaces it with an empty server, as after a disk failure. Returns the new
/// server's catch-up time.
async fn replace_follower(harness: &mut Harness) -> io::Result<Duration> {
    let victim = (harness.wait_for_leader().await? + 1) % INITIAL_CLUSTER_SIZE;
    let old_name = harness.address(victim);
    harness.report(&format!("killing the follower {old_name} (SIGKILL) and discarding its data"));
    harness.cluster.kill(victim).await?;
    harness.run_for(REPLACEMENT_DELAY).await?;
    harness.report("starting an empty server to replace it");
    let replacement = harness.replace(victim).await?;
    harness.report(&format!("{} replaced {old_name}: {replacement}", harness.address(victim)));
    let members = harness.wait_for_all_members().await?;
    harness.report(&format!("all three members are up: {members}"));
    Ok(replacement.catch_up_time)
}

/// Checks that a linearizable read reflects every write acknowledged before it started.
async fn check_linearizable_read(
    harness: &mut Harness,
    client: &GroupClient<Counter>,
    initial_value: i64,
) -> io::Result<()> {
    let acked = harness.workload_stats.sums(/* group */ 0).acked;
    let read = client.query(()).await.map_err(io::Error::other)? - initial_value;
    if read < acked {
        return Err(io::Error::other(format!("stale read: expected at least {acked}, got {read}")));
    }
    // The read may exceed `acked`, because other clients keep writing.
    let acked = HumanCount(acked.unsigned_abs());
    let read = HumanCount(read.unsigned_abs());
    harness.report(&format!(
        "linearizable read sees {read} writes, including all {acked} acknowledged before it"
    ));
    Ok(())
}

/// The durations that the demo measures.
struct Timings {
    /// The duration of the workload.
    elapsed: Duration,
    /// The longest pause of the writes during the leadership transfer.
    write_pause: Duration,
    /// The time from killing the leader to the next acknowledged write.
    failover: Duration,
    /// The time until the replacement server had caught up.
    catch_up_time: Duration,
}

/// Prints the statistics of the run.
async fn report_stats(harness: &mut Harness, timings: &Timings) {
    let nodes = harness.cluster.poll_stats().await;
    let snapshots = nodes.iter().flatten().map(|stats| HumanCount(stats.snapshot).to_string());
    let snapshots = snapshots.collect::<Vec<_>>().join("; ");

    let workload_stats = &harness.workload_stats;
    let acked = workload_stats.acked.load(Ordering::Relaxed);
    let unknown = workload_stats.unknown.load(Ordering::Relaxed);
    let failed = workload_stats.failed.load(Ordering::Relaxed);
    let per_second = (acked as f64 / timings.elapsed.as_secs_f64()) as u64;
    let p50 = format_duration(workload_stats.latency.quantile(0.5));
    let p99 = format_duration(workload_stats.latency.quantile(0.99));
    let p999 = format_duration(workload_stats.latency.quantile(0.999));
    let max = format_duration(workload_stats.latency.max());

    let transfer = format_duration(timings.write_pause);
    let failover = format_duration(timings.failover);
    let replacement = format_duration(timings.catch_up_time);
    let fsyncs = harness.cluster.fsyncs();
    let writes_per_fsync = acked as f64 / fsyncs.max(1) as f64;
    let build = if cfg!(debug_assertions) { " (debug build)" } else { "" };
    harness.report(&format!(
        "operations  {} acknowledged, {unknown} unknown, {failed} rejected\n\
         throughput  {} per second over {}, including the failover{build}\n\
         latency     p50 {p50}, p99 {p99}, p99.9 {p999}, max {max}\n\
         transfer    writes paused for {transfer}\n\
         failover    {failover} from SIGKILL to the next write, {unknown} outcomes unknown\n\
         replacement {replacement} until the new server caught up\n\
         fsyncs      {} on the three nodes, {writes_per_fsync:.1} writes per fsync\n\
         snapshots   at index {snapshots} on the three nodes",
        HumanCount(acked),
        HumanCount(per_second),
        format_duration(timings.elapsed),
        HumanCount(fsyncs),
    ));
}

/// Prints the result and returns whether verification succeeded.
fn report_verdict(
    harness: &mut Harness,
    initial_value: i64,
    verdict: Verdict,
    verdict_after_restart: Verdict,
) -> bool {
    let non_monotonic_count = harness.workload_stats.non_monotonic_responses();
    let passed =
        verdict.is_consistent() && verdict == verdict_after_restart && non_monotonic_count == 0;
    if passed {
        harness.report(&format!(
            "counter     {} on all three nodes, before and after the full restart\n\
             result      OK: no acknowledged write was lost or applied twice\n\
             {NEXT_STEPS}",
            HumanCount((initial_value + verdict.growth).unsigned_abs())
        ));
    } else {
        harness.report(&format!(
            "FAILED: initial value {initial_value}, after the workload {verdict:?}, after the full \
             restart {verdict_after_restart:?}, {non_monotonic_count} non-monotonic responses"
        ));
    }
    passed
}

const NEXT_STEPS: &str = "\
try next    cargo run --bin election-demo  to see an election, step by step\n\
or          cargo run --release            to measure an optimized build\n\
or          cargo run -- --data data/demo  to keep data between runs\n\
or          README.md                      to write your own service";

/// Delay before the replacement, so that the degraded group is visible on screen.
const REPLACEMENT_DELAY: Duration = Duration::from_millis(500);
