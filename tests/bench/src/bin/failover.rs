//! Measures failover as callers see it, by repeatedly killing the leader of a three-member group
//! under load.

#![allow(clippy::print_stdout, clippy::print_stderr, reason = "a binary prints its results")]
#![allow(clippy::disallowed_methods, reason = "real processes, in real time")]

use std::error::Error;
use std::fmt::Display;
use std::process::{Child, Command, ExitCode};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering::SeqCst};
use std::time::{Duration, Instant};

use clap::Parser;
use jraft_core::{App, AppHandle, PeerId, ProposeError, RaftGroupService, Runtime, block_on};
use jraft_example::cluster::reserve_ports;
use jraft_example::logging::to_stderr;
use serde::{Deserialize, Serialize};

/// Repeatedly kills the leader of a three-member group while 64 callers write and read on the other
/// two members. Prints how long writes paused, how many calls were rejected or had an unknown
/// outcome, and whether the final counter matches the acknowledged writes.
#[derive(Parser)]
struct Args {
    /// Number of times to kill the leader.
    #[arg(long, default_value_t = 100)]
    rounds: usize,
    /// Suspends the leader (SIGSTOP) for this long instead of killing it, to simulate a hung
    /// machine.
    #[arg(long, value_name = "MS")]
    stop_ms: Option<u64>,
    /// Prints the members' logs.
    #[arg(long)]
    log: bool,
    /// Internal: runs one member as a child process. Takes DIR ME PEERS.
    #[arg(long, num_args = 3, hide = true)]
    member: Option<Vec<String>>,
}

#[derive(Default, Serialize, Deserialize)]
struct Counter(u64);

impl App for Counter {
    type Cmd = u64;
    type Out = u64;

    fn apply(&mut self, delta: u64) -> u64 {
        self.0 += delta;
        self.0
    }
}

type Service = RaftGroupService<AppHandle<Counter>>;

/// Results of all callers.
struct CallStats {
    start: Instant,
    stop: AtomicBool,
    acknowledged: AtomicU64,
    rejected: AtomicU64,
    unknown: AtomicU64,
    /// Time from `start` to the last acknowledgement.
    last_ack_us: AtomicU64,
    /// Longest interval without an acknowledgement.
    max_gap_us: AtomicU64,
    /// Maximum write latency.
    max_latency_ms: AtomicU64,
}

impl CallStats {
    fn record_ack(&self, started: Instant) {
        self.max_latency_ms.fetch_max(started.elapsed().as_millis() as u64, SeqCst);
        let now = self.start.elapsed().as_micros() as u64;
        self.max_gap_us.fetch_max(now.saturating_sub(self.last_ack_us.swap(now, SeqCst)), SeqCst);
        self.acknowledged.fetch_add(1, SeqCst);
    }
}

fn record_failure(count: &AtomicU64, reason: &dyn Display) {
    eprintln!("{reason}");
    count.fetch_add(1, SeqCst);
}

fn main() -> ExitCode {
    let args = Args::parse();
    let result = match &args.member {
        Some(member) => run_member(member, args.log),
        None => run(&args),
    };
    result.unwrap_or_else(|error| {
        eprintln!("failover: {error}");
        ExitCode::FAILURE
    })
}

fn run_member(member: &[String], log: bool) -> Result<ExitCode, Box<dyn Error>> {
    let [dir, me, peers] = member else { return Err("--member needs three values".into()) };
    let service = block_on(start(dir, me, peers, &Runtime::new()?, log))?;
    Err(block_on(service.stopped()).into())
}

async fn start(
    dir: &str,
    me: &str,
    peers: &str,
    runtime: &Runtime,
    log: bool,
) -> Result<Service, Box<dyn Error>> {
    let mut builder =
        RaftGroupService::builder("failover", me).initial_conf(peers).runtime(runtime);
    if log {
        builder = builder.logger(to_stderr(slog::Level::Info));
    }
    let data = format!("{dir}/{}", me.replace(':', "-"));
    Ok(builder.data_dir(data).start_app(Counter::default()).await?)
}

/// The member that is killed.
struct Victim {
    id: PeerId,
    arguments: Vec<String>,
    process: Child,
}

impl Victim {
    fn start(dir: &str, me: &str, peers: &str, log: bool) -> Result<Self, Box<dyn Error>> {
        let mut arguments = vec!["--member", dir, me, peers];
        arguments.extend(log.then_some("--log"));
        let arguments: Vec<String> = arguments.into_iter().map(str::to_owned).collect();
        let process = Command::new(std::env::current_exe()?).args(&arguments).spawn()?;
        Ok(Self { id: me.parse()?, arguments, process })
    }

    /// Suspends the process for `suspension`, or kills and restarts it if `suspension` is `None`.
    fn inject_fault(&mut self, suspension: Option<Duration>) -> Result<(), Box<dyn Error>> {
        let Some(suspension) = suspension else {
            self.process.kill()?;
            std::thread::sleep(Duration::from_millis(500));
            self.process.wait()?;
            self.process = Command::new(std::env::current_exe()?).args(&self.arguments).spawn()?;
            return Ok(());
        };
        for (signal, pause) in [("-STOP", suspension), ("-CONT", Duration::ZERO)] {
            Command::new("kill").args([signal, &self.process.id().to_string()]).status()?;
            std::thread::sleep(pause);
        }
        Ok(())
    }
}

impl Drop for Victim {
    fn drop(&mut self) {
        drop((self.process.kill(), self.process.wait()));
    }
}

fn run(args: &Args) -> Result<ExitCode, Box<dyn Error>> {
    let dir = tempfile::tempdir()?;
    let dir = dir.path().display().to_string();
    let addresses: Vec<String> =
        reserve_ports(3)?.iter().map(|port| format!("127.0.0.1:{port}")).collect();
    let (peers, runtime) = (addresses.join(","), Runtime::new()?);
    let mut victim = Victim::start(&dir, &addresses[0], &peers, args.log)?;
    let mut members = Vec::new();
    for me in &addresses[1..] {
        members.push(block_on(start(&dir, me, &peers, &runtime, args.log))?);
    }
    let stats = Arc::new(CallStats {
        start: Instant::now(),
        stop: AtomicBool::new(false),
        acknowledged: AtomicU64::new(0),
        rejected: AtomicU64::new(0),
        unknown: AtomicU64::new(0),
        last_ack_us: AtomicU64::new(0),
        max_gap_us: AtomicU64::new(0),
        max_latency_ms: AtomicU64::new(0),
    });
    let callers: Vec<_> = (0..64)
        .map(|number| {
            let (handle, stats) = (members[number % 2].handle().clone(), Arc::clone(&stats));
            std::thread::spawn(move || block_on(run_caller(&handle, &stats)))
        })
        .collect();
    let mut pauses = Vec::new();
    for round in 1..=args.rounds {
        make_leader(&members, &victim.id)?;
        std::thread::sleep(Duration::from_millis(200));
        stats.max_gap_us.store(0, SeqCst);
        victim.inject_fault(args.stop_ms.map(Duration::from_millis))?;
        pauses.push(stats.max_gap_us.load(SeqCst) as f64 / 1000.0);
        eprintln!("{round}: no write for {:.1} ms", pauses[round - 1]);
    }
    stats.stop.store(true, SeqCst);
    for caller in callers {
        caller.join().map_err(|_| "a caller panicked")?;
    }
    let sum = block_on(members[0].handle().read(|counter| counter.0))?;
    Ok(report(pauses, &stats, sum))
}

async fn run_caller(handle: &AppHandle<Counter>, stats: &CallStats) {
    let (mut last_sum, mut calls) = (0, 0_u64);
    while !stats.stop.load(SeqCst) {
        calls += 1;
        if calls.is_multiple_of(16) {
            match handle.read(|counter| counter.0).await {
                Ok(sum) => {
                    assert!(sum >= last_sum, "stale read: expected at least {last_sum}, got {sum}")
                }
                Err(reason) => record_failure(&stats.rejected, &reason),
            }
        }
        let started = Instant::now();
        match handle.propose(1).await {
            Ok(sum) => {
                stats.record_ack(started);
                last_sum = sum;
            }
            Err(ProposeError::Rejected(reason)) => record_failure(&stats.rejected, &reason),
            Err(error) => record_failure(&stats.unknown, &error),
        }
    }
}

/// Transfers leadership to `victim`, retrying until all `members` recognize it as leader.
fn make_leader(members: &[Service], victim: &PeerId) -> Result<(), Box<dyn Error>> {
    let deadline = Instant::now() + Duration::from_secs(60);
    while members.iter().any(|member| member.node().leader().as_ref() != Some(victim)) {
        if Instant::now() > deadline {
            return Err(format!("timed out waiting for {victim} to become leader").into());
        }
        if let Some(leader) = members.iter().find(|member| member.node().is_leader()) {
            let target = Some(victim.clone());
            // The transfer may fail because the victim has not caught up yet. The loop retries it.
            drop(block_on(leader.node().transfer_leadership(target, Duration::from_secs(5))));
        }
        std::thread::sleep(Duration::from_millis(50));
    }
    Ok(())
}

fn report(mut pauses: Vec<f64>, stats: &CallStats, sum: u64) -> ExitCode {
    pauses.sort_by(f64::total_cmp);
    let pause_at = |quantile: f64| pauses[((pauses.len() - 1) as f64 * quantile).round() as usize];
    let count = |number: &AtomicU64| number.load(SeqCst);
    let (acknowledged, rejected, unknown) =
        (count(&stats.acknowledged), count(&stats.rejected), count(&stats.unknown));
    let is_sum_consistent = (acknowledged..=acknowledged + unknown).contains(&sum);
    let pause = serde_json::json!({ "p50_ms": pause_at(0.5), "p99_ms": pause_at(0.99), "max_ms": pause_at(1.0) });
    println!(
        "{}",
        serde_json::json!({
            "rounds": pauses.len(), "pause": pause, "acknowledged": acknowledged,
            "rejected": rejected, "unknown": unknown, "sum": sum, "exact": is_sum_consistent,
            "max_latency_ms": count(&stats.max_latency_ms),
        })
    );
    if is_sum_consistent && rejected + unknown == 0 { ExitCode::SUCCESS } else { ExitCode::FAILURE }
}
