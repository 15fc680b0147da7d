//! Measures failover as callers see it, by repeatedly killing the leader of three members under
//! load.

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
use jraft_example::cluster::free_ports;
use jraft_example::logging::to_stderr;
use serde::{Deserialize, Serialize};

/// Repeatedly kills the leader of three members while 64 callers write and read on the other two.
/// Prints the write pauses, the number of rejected and unknown calls, and whether the sum is exact.
#[derive(Parser)]
struct Args {
    /// Number of times to kill the leader.
    #[arg(long, default_value_t = 100)]
    rounds: usize,
    /// Suspends the leader (SIGSTOP) for this long instead, to simulate a hung machine.
    #[arg(long, value_name = "MS")]
    stop_ms: Option<u64>,
    /// Prints the members' logs.
    #[arg(long)]
    log: bool,
    /// Internal: runs one member as a child process. Takes FOLDER ME PEERS.
    #[arg(long, num_args = 3, hide = true)]
    member: Option<Vec<String>>,
}

#[derive(Default, Serialize, Deserialize)]
struct Counter(u64);

impl App for Counter {
    type Cmd = u64;
    type Out = u64;

    fn apply(&mut self, add: u64) -> u64 {
        self.0 += add;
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
    /// Time of the last acknowledgement since `start`. This and `gap`, the longest interval without
    /// one, are in microseconds.
    last: AtomicU64,
    gap: AtomicU64,
    /// Maximum write latency, in milliseconds.
    slowest: AtomicU64,
}

impl CallStats {
    fn acknowledged(&self, begun: Instant) {
        self.slowest.fetch_max(begun.elapsed().as_millis() as u64, SeqCst);
        let now = self.start.elapsed().as_micros() as u64;
        self.gap.fetch_max(now.saturating_sub(self.last.swap(now, SeqCst)), SeqCst);
        self.acknowledged.fetch_add(1, SeqCst);
    }
}

fn failed(count: &AtomicU64, reason: &dyn Display) {
    eprintln!("{reason}");
    count.fetch_add(1, SeqCst);
}

fn main() -> ExitCode {
    let args = Args::parse();
    let done = match &args.member {
        Some(member) => run_member(member, args.log),
        None => run(&args),
    };
    done.unwrap_or_else(|error| {
        eprintln!("fail-over: {error}");
        ExitCode::FAILURE
    })
}

fn run_member(member: &[String], log: bool) -> Result<ExitCode, Box<dyn Error>> {
    let [folder, me, peers] = member else { return Err("--member needs three values".into()) };
    let service = block_on(start(folder, me, peers, &Runtime::new()?, log))?;
    Err(block_on(service.stopped()).into())
}

async fn start(
    folder: &str,
    me: &str,
    peers: &str,
    runtime: &Runtime,
    log: bool,
) -> Result<Service, Box<dyn Error>> {
    let mut builder =
        RaftGroupService::builder("fail-over", me).initial_conf(peers).runtime(runtime);
    if log {
        builder = builder.logger(to_stderr(slog::Level::Info));
    }
    let data = format!("{folder}/{}", me.replace(':', "-"));
    Ok(builder.data_dir(data).start_app(Counter::default()).await?)
}

/// The member that is killed.
struct Victim {
    id: PeerId,
    arguments: Vec<String>,
    process: Child,
}

impl Victim {
    fn start(folder: &str, me: &str, peers: &str, log: bool) -> Result<Self, Box<dyn Error>> {
        let mut arguments = vec!["--member", folder, me, peers];
        arguments.extend(log.then_some("--log"));
        let arguments: Vec<String> = arguments.into_iter().map(str::to_owned).collect();
        let process = Command::new(std::env::current_exe()?).args(&arguments).spawn()?;
        Ok(Self { id: me.parse()?, arguments, process })
    }

    fn inject_fault(&mut self, stop: Option<Duration>) -> Result<(), Box<dyn Error>> {
        let Some(stop) = stop else {
            self.process.kill()?;
            std::thread::sleep(Duration::from_millis(500));
            self.process.wait()?;
            self.process = Command::new(std::env::current_exe()?).args(&self.arguments).spawn()?;
            return Ok(());
        };
        for (signal, pause) in [("-STOP", stop), ("-CONT", Duration::ZERO)] {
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
    let folder = tempfile::tempdir()?;
    let folder = folder.path().display().to_string();
    let addresses: Vec<String> =
        free_ports(3)?.iter().map(|port| format!("127.0.0.1:{port}")).collect();
    let (peers, runtime) = (addresses.join(","), Runtime::new()?);
    let mut victim = Victim::start(&folder, &addresses[0], &peers, args.log)?;
    let mut members = Vec::new();
    for me in &addresses[1..] {
        members.push(block_on(start(&folder, me, &peers, &runtime, args.log))?);
    }
    let stats = Arc::new(CallStats {
        start: Instant::now(),
        stop: AtomicBool::new(false),
        acknowledged: AtomicU64::new(0),
        rejected: AtomicU64::new(0),
        unknown: AtomicU64::new(0),
        last: AtomicU64::new(0),
        gap: AtomicU64::new(0),
        slowest: AtomicU64::new(0),
    });
    let callers: Vec<_> = (0..64)
        .map(|number| {
            let (handle, stats) = (members[number % 2].handle().clone(), Arc::clone(&stats));
            std::thread::spawn(move || block_on(call(&handle, &stats)))
        })
        .collect();
    let mut pauses = Vec::new();
    for round in 1..=args.rounds {
        make_leader(&members, &victim.id)?;
        std::thread::sleep(Duration::from_millis(200));
        stats.gap.store(0, SeqCst);
        victim.inject_fault(args.stop_ms.map(Duration::from_millis))?;
        pauses.push(stats.gap.load(SeqCst) as f64 / 1000.0);
        eprintln!("{round}: no write for {:.1} ms", pauses[round - 1]);
    }
    stats.stop.store(true, SeqCst);
    for caller in callers {
        caller.join().map_err(|_| "a caller panicked")?;
    }
    let sum = block_on(members[0].handle().read(|counter| counter.0))?;
    Ok(report(pauses, &stats, sum))
}

async fn call(handle: &AppHandle<Counter>, stats: &CallStats) {
    let (mut last, mut calls) = (0, 0_u64);
    while !stats.stop.load(SeqCst) {
        calls += 1;
        if calls.is_multiple_of(16) {
            match handle.read(|counter| counter.0).await {
                Ok(sum) => assert!(sum >= last, "stale read: expected at least {last}, got {sum}"),
                Err(reason) => failed(&stats.rejected, &reason),
            }
        }
        let begun = Instant::now();
        match handle.propose(1).await {
            Ok(sum) => {
                stats.acknowledged(begun);
                last = sum;
            }
            Err(ProposeError::Rejected(reason)) => failed(&stats.rejected, &reason),
            Err(error) => failed(&stats.unknown, &error),
        }
    }
}

/// Transfers leadership until all other members recognize the victim as leader.
fn make_leader(members: &[Service], victim: &PeerId) -> Result<(), Box<dyn Error>> {
    let until = Instant::now() + Duration::from_secs(60);
    while members.iter().any(|member| member.node().leader().as_ref() != Some(victim)) {
        if Instant::now() > until {
            return Err(format!("timed out waiting for {victim} to become leader").into());
        }
        if let Some(leader) = members.iter().find(|member| member.node().is_leader()) {
            let to = Some(victim.clone());
            // The victim may not have caught up yet.
            drop(block_on(leader.node().transfer_leadership(to, Duration::from_secs(5))));
        }
        std::thread::sleep(Duration::from_millis(50));
    }
    Ok(())
}

fn report(mut pauses: Vec<f64>, stats: &CallStats, sum: u64) -> ExitCode {
    pauses.sort_by(f64::total_cmp);
    let at = |part: f64| pauses[((pauses.len() - 1) as f64 * part).round() as usize];
    let count = |number: &AtomicU64| number.load(SeqCst);
    let (acknowledged, rejected, unknown) =
        (count(&stats.acknowledged), count(&stats.rejected), count(&stats.unknown));
    let exact = (acknowledged..=acknowledged + unknown).contains(&sum);
    let pause = serde_json::json!({ "p50_ms": at(0.5), "p99_ms": at(0.99), "max_ms": at(1.0) });
    println!(
        "{}",
        serde_json::json!({
            "rounds": pauses.len(), "pause": pause, "acknowledged": acknowledged,
            "refused": rejected, "unknown": unknown, "sum": sum, "exact": exact,
            "slowest_ms": count(&stats.slowest),
        })
    );
    if exact && rejected + unknown == 0 { ExitCode::SUCCESS } else { ExitCode::FAILURE }
}
