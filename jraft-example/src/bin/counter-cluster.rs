//! `counter-cluster`: three processes, a workload, a leader that is killed and comes back, a follower that is lost and replaced by a new
//! one, and a verdict, which must be the same after all three processes were killed at once.

use std::env::args;
use std::io;
use std::process::ExitCode;
use std::sync::atomic::Ordering;
use std::time::Duration;

use clap::Parser;
use jraft_example::client::CounterClient;
use jraft_example::cluster::{self, ClusterArgs, Harness, SERVERS, Verdict, grouped, short};
use jraft_example::load::WorkloadOptions;
use jraft_example::logging::print_error;
use jraft_example::real_time;

/// Starts three nodes of a replicated counter, moves the leadership, kills the leader, replaces a lost follower, kills all of them, and shows
/// that nothing is lost
#[derive(Parser, Debug)]
#[command(name = "counter-cluster", version, after_help = EXAMPLES)]
struct Arguments {
    #[command(flatten)]
    cluster: ClusterArgs,
    /// How long the workload runs
    #[arg(long, default_value_t = 15, value_parser = clap::value_parser!(u64).range(3..=3600))]
    seconds: u64,
    /// How many clients add at the same time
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
  counter-cluster                              the whole story in less than 30 seconds
  counter-cluster --data /tmp/three            keep data and logs, in a folder for each node; the next run goes on with them
  counter-cluster --set election_timeout_ms=300

Exit status: 0 if every acknowledged addition is there once, 1 if not or if something else went wrong, 2 if the
command line is wrong, 130 if interrupted. No process is left behind in any case.";

#[tokio::main]
async fn main() -> ExitCode {
    if args().nth(1).is_some_and(|first| first == "kill-loop") {
        let rest: Vec<String> = args().skip(2).collect();
        let command = format!("cargo run --release --bin kill-loop -- {}", rest.join(" "));
        print_error(format_args!("the kill loop is a program of its own: {}", command.trim()));
        return ExitCode::from(2);
    }
    cluster::run(run_demo).await
}

/// The whole story. Whether every promise was kept.
async fn run_demo(args: Arguments, harness: &mut Harness) -> io::Result<bool> {
    let folder = harness.cluster.folder().display().to_string();
    harness.report(&format!("starting three server processes, data in {folder}"));
    let page = harness.cluster.page().await.map_err(io::Error::other)?;
    harness.report(&format!("watch them in a browser: http://{}", page.address()));
    let leader = harness.start().await?;

    let mut client = harness.client();
    let before = client.get().await.map_err(io::Error::other)?;
    harness.report(&format!("{} clients add 1 as fast as they can", args.concurrency));
    let duration = Duration::from_secs(args.seconds);
    let started = real_time::now();
    let workload = harness.load(args.concurrency, WorkloadOptions::default());
    harness.run_until(started + duration.mul_f64(0.15)).await?;

    let old = leader_now(harness, leader).await?;
    let transfer = harness.transfer().await?;
    let victim = harness.leader().await?;
    harness.report(&format!(
        "{} handed leadership over to {}: {} without an answer",
        harness.name(old),
        harness.name(victim),
        short(transfer)
    ));
    harness.run_until(started + duration.mul_f64(0.3)).await?;

    let victim = leader_now(harness, victim).await?;
    let fail_over = kill_leader(harness, victim).await?;
    check_by_reading(harness, &mut client, before).await?;
    harness.run_until(started + duration.mul_f64(0.5)).await?;

    let name = harness.name(victim);
    harness.report(&format!("restarting {name}"));
    let restart = harness.restart(victim).await?;
    harness.report(&format!("{name} is back: {restart}"));
    harness.run_until(started + duration.mul_f64(0.65)).await?;

    let replacement = replace_follower(harness).await?;
    harness.run_until(started + duration).await?;

    let lasted = started.elapsed();
    let unresolved = workload.stop().await;
    harness.report("the workload has ended; comparing the counter with what was acknowledged");
    let found = harness.verify(before, &unresolved).await?;
    harness.report("SIGKILL for all three servers at once, then the same again");
    harness.cluster.kill_all().await?;
    harness.start().await?;
    let found_again = harness.verify(before, &unresolved).await?;
    harness.close();
    report_stats(harness, lasted, [transfer, fail_over, replacement]).await;
    Ok(report_verdict(harness, before, [found, found_again]))
}

async fn leader_now(harness: &mut Harness, expected: usize) -> io::Result<usize> {
    let leader = harness.leader().await?;
    if leader != expected {
        harness.report(&format!("meanwhile {} leads", harness.name(leader)));
    }
    Ok(leader)
}

async fn kill_leader(harness: &mut Harness, victim: usize) -> io::Result<Duration> {
    harness.report(&format!("SIGKILL for {}, the leader", harness.name(victim)));
    let fail_over = harness.kill(victim).await?;
    let next = harness.leader().await?;
    let name = harness.name(next);
    let took = short(fail_over);
    harness.report(&format!("{name} leads; first acknowledgement {took} after the kill"));
    Ok(fail_over)
}

/// A follower is lost with its disk, and a new server takes its place. Answers how long that took.
async fn replace_follower(harness: &mut Harness) -> io::Result<Duration> {
    let victim = (harness.leader().await? + 1) % SERVERS;
    let lost = harness.name(victim);
    harness.report(&format!("SIGKILL for {lost}, a follower; its disk is lost, too"));
    harness.cluster.kill(victim).await?;
    harness.run_for(REPLACEMENT_DELAY).await?;
    harness.report(
        "starting a new server with an empty folder, and asking the leader to replace the lost one",
    );
    let joined = harness.replace(victim).await?;
    harness.report(&format!("{} replaced {lost}: {joined}", harness.name(victim)));
    let members = harness.all_alive().await?;
    harness.report(&format!("the group has three living members again: {members}"));
    Ok(joined.caught_up)
}

/// A linearizable read must show all that was acknowledged before it began.
async fn check_by_reading(
    harness: &mut Harness,
    client: &mut CounterClient,
    before: i64,
) -> io::Result<()> {
    let acked = harness.tally.acked_sum.load(Ordering::Relaxed);
    let read = client.get().await.map_err(io::Error::other)? - before;
    if read < acked {
        return Err(io::Error::other(format!("{acked} were acknowledged, then {read} was read")));
    }
    // Other clients go on to add meanwhile.
    let [acked, read] = [acked, read].map(|sum| grouped(sum.unsigned_abs()));
    harness.report(&format!(
        "{acked} were acknowledged before a read, which sees {read}: nothing is missing"
    ));
    Ok(())
}

async fn report_stats(harness: &mut Harness, lasted: Duration, steps: [Duration; 3]) {
    let nodes = harness.cluster.poll_stats().await;
    let snapshots = nodes.iter().flatten().map(|stats| grouped(stats.snapshot));
    let snapshots = snapshots.collect::<Vec<_>>().join("; ");
    let tally = &harness.tally;
    let [acked, unknown, failed] =
        [&tally.acked, &tally.unknown, &tally.failed].map(|count| count.load(Ordering::Relaxed));
    let per_second = (acked as f64 / lasted.as_secs_f64()) as u64;
    let [p50, p99, p999] = [0.5, 0.99, 0.999].map(|part| short(tally.latency.quantile(part)));
    let longest = short(tally.latency.largest());
    let [transfer, fail_over, replacement] = steps.map(short);
    let fsyncs = harness.cluster.fsyncs();
    let per_sync = acked as f64 / fsyncs.max(1) as f64;
    harness.report(&format!(
        "operations  {} acknowledged, {unknown} unknown, {failed} refused\n\
         throughput  {} per second over {}, the fail-over included\n\
         latency     p50 {p50}, p99 {p99}, p99.9 {p999}, longest {longest}\n\
         hand-over   {transfer} without an acknowledgement, as planned\n\
         fail-over   {fail_over} from SIGKILL to the next acknowledgement, {unknown} outcomes unknown\n\
         replacement {replacement} until the new server had all entries\n\
         fsyncs      {} on the three nodes, {per_sync:.1} additions each\n\
         snapshots   up to entry {snapshots} on the three nodes",
        grouped(acked),
        grouped(per_second),
        short(lasted),
        grouped(fsyncs),
    ));
}

/// Whether every promise was kept. The second verdict is that after all servers were killed.
fn report_verdict(harness: &mut Harness, before: i64, [found, found_again]: [Verdict; 2]) -> bool {
    let went_back = harness.tally.values_went_back();
    let passed = found.is_consistent() && found == found_again && went_back == 0;
    harness.report(&match passed {
        true => format!(
            "counter     {} on all three nodes, and again after all were killed\n\
             verdict     no acknowledged addition is missing, none was applied twice\n\
             {NEXT}",
            grouped((before + found.growth).unsigned_abs())
        ),
        false => format!(
            "FAILED: before {before}, then {found:?}, after all were killed {found_again:?}, \
             {went_back} times a client saw the counter go back"
        ),
    });
    passed
}

const NEXT: &str = "\
    try next    cargo run --release --bin kill-loop  kills leaders again and again\n\
    or          cargo run --release -- --data demo   keeps its data for the next run\n\
    or          README.md                            has a service of your own";

/// So long a person sees a group of three with two living members.
const REPLACEMENT_DELAY: Duration = Duration::from_millis(500);
