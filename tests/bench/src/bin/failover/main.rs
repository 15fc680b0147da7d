//! Measures failover as callers see it, by repeatedly killing or suspending the leader of a
//! three-member group under load.
//!
//! One member, the [`victim`], runs in a child process and becomes the leader before each fault.
//! This process runs the other two members and a remote client, which all communicate over TCP.

#![allow(clippy::print_stdout, clippy::print_stderr, reason = "a binary prints its results")]
#![allow(clippy::disallowed_methods, reason = "real processes, in real time")]

mod load;
mod victim;

use std::error::Error;
use std::ops::Range;
use std::path::Path;
use std::process::ExitCode;
use std::sync::Arc;
use std::sync::atomic::Ordering::SeqCst;
use std::thread::sleep;
use std::time::{Duration, Instant};

use clap::{Parser, value_parser};
use indicatif::ProgressIterator;
use jraft_core::client::Client;
use jraft_core::{AppHandle, NodeOptions, PeerId, RaftGroupService, Runtime, block_on};
use jraft_example::cluster::reserve_ports;
use jraft_example::logging::{exit_status, to_stderr};
use jraft_example::settings::Settings;
use serde_json::{Value, json};
use tokio::task::JoinHandle;

use load::{Counters, Outcomes, Progress, call_member, call_remotely, read_members};
use victim::{Victim, read_outcomes};

type Result<T> = std::result::Result<T, Box<dyn Error>>;
type Service = RaftGroupService<AppHandle<Counters>>;

const GROUP: &str = "failover";

/// Kill and suspend the leader under load, and verify that each write is applied exactly once
///
/// Each of the three members pipelines `propose` and `propose_once`, and a remote client writes and
/// queries. Prints one line of JSON with the outcomes of the calls and the write pauses.
#[derive(Parser)]
#[command(after_help = HELP)]
struct Args {
    /// Number of times to kill the leader (SIGKILL) and restart it
    #[arg(long, default_value_t = 100)]
    kills: u16,
    /// Number of times to suspend the leader (SIGSTOP), which simulates a hung machine
    #[arg(long, default_value_t = 10)]
    stops: u16,
    /// Duration of a suspension
    #[arg(long, value_name = "MS", default_value_t = 3000)]
    stop_ms: u64,
    /// Calls in flight, divided equally among the three members and the client
    #[arg(long, default_value_t = 1024, value_parser = value_parser!(u32).range(4..=16_384))]
    callers: u32,
    /// Print the logs of the members
    #[arg(long)]
    log: bool,
    /// Node options.
    #[command(flatten)]
    settings: Settings,
    /// Internal: runs the child process. Takes DIR ME PEERS CALLER.
    #[arg(long, num_args = 4, hide = true)]
    victim: Vec<String>,
}

const HELP: &str = "\
Examples:
  failover                                 100 kills and 10 suspensions at full load
  failover --kills 30 --stops 0 --callers 64    the write pause under a lighter load

Exit status:
  0  each command was applied once and in call order, and no call failed on the client or on the
     two members that kept running
  1  otherwise";

impl Args {
    /// Returns the number of calls in flight on one member, or on the client.
    const fn share(&self) -> u32 {
        self.callers / 4
    }
}

fn main() -> ExitCode {
    let args = Args::parse();
    exit_status(match args.victim.first_chunk() {
        Some(values) => victim::run(&args, values).map(|()| ExitCode::FAILURE),
        None => run(&args),
    })
}

fn start_member(args: &Args, dir: &Path, me: &str, peers: &str) -> Result<Service> {
    // A restart reads and applies the log, so a short log keeps the rounds short.
    let mut options = NodeOptions::default();
    options.raft.snapshot_log_bytes = 32 << 20;
    options.raft.log_retention_bytes = 16 << 20;
    let builder = RaftGroupService::builder(GROUP, me)
        .logger(to_stderr(if args.log { slog::Level::Info } else { slog::Level::Error }))
        .initial_conf(peers)
        .options(args.settings.apply_to(options)?)
        .data_dir(dir.join(me.replace(':', "-")));
    let service = block_on(builder.start_app(Counters::default()))?;
    service.serve::<Counters>(|_, _| true, |counters, caller| counters.get(caller).count)?;
    Ok(service)
}

fn run(args: &Args) -> Result<ExitCode> {
    let dir = tempfile::tempdir()?;
    let dir = dir.path();
    let addresses: Vec<String> =
        reserve_ports(3)?.iter().map(|port| format!("127.0.0.1:{port}")).collect();
    let (peers, victim_id) = (addresses.join(","), addresses[0].parse()?);
    let start = |me: &String| start_member(args, dir, me, &peers);
    let members = [start(&addresses[1])?, start(&addresses[2])?];
    let tokio = tokio::runtime::Runtime::new()?;
    let _context = tokio.enter();
    let progress = ["members", "client"].map(|name| Arc::new(Progress::new(name)));
    // Each restart of the victim is a new caller, numbered after those of this process.
    let first_caller = FIRST_CLIENT_CALLER + args.share();
    let mut caller = first_caller;
    let mut victim = Victim::start(dir, &addresses[0], &peers, caller)?;
    wait_until("a leader", || Ok(members.iter().all(|member| member.node().leader().is_some())))?;
    let tasks = spawn_callers(args, &members, &peers, &progress)?;

    let (mut after_kill, mut after_stop) = (Vec::new(), Vec::new());
    let (stops, rounds) = (u32::from(args.stops), u32::from(args.stops) + u32::from(args.kills));
    let started = Instant::now();
    for round in (0..rounds).progress() {
        let acknowledged = read_outcomes(dir, caller)?.acknowledged;
        wait_until("the child process to catch up", || {
            victim.check_running()?;
            Ok(read_outcomes(dir, caller)?.acknowledged > acknowledged)
        })?;
        make_leader(&members, &victim_id)?;
        wait_for_writes(&progress)?;
        sleep(Duration::from_millis(100));
        victim.check_running()?;
        take_pauses(&progress);
        // The suspensions are spread evenly among the kills.
        if (round + 1) * stops / rounds > round * stops / rounds {
            victim.signal("-STOP")?;
            sleep(Duration::from_millis(args.stop_ms));
            victim.signal("-CONT")?;
            wait_for_writes(&progress)?;
            after_stop.push(take_pauses(&progress));
        } else {
            drop(victim);
            wait_for_writes(&progress)?;
            after_kill.push(take_pauses(&progress));
            caller += 1;
            victim = Victim::start(dir, &addresses[0], &peers, caller)?;
        }
    }
    drop(victim);
    wait_for_writes(&progress)?;
    progress.iter().for_each(|progress| progress.stop.store(true, SeqCst));
    let mut outcomes = Vec::new();
    for task in tasks {
        outcomes.push(block_on(task)?);
    }
    for caller in first_caller..=caller {
        outcomes.push(read_outcomes(dir, caller)?);
    }
    let (mut report, is_ok) = verify(args, &members, &outcomes)?;
    report["seconds"] = started.elapsed().as_secs().into();
    report["kills"] = summarize_pauses(&after_kill);
    report["stops"] = summarize_pauses(&after_stop);
    println!("{report}");
    Ok(if is_ok { ExitCode::SUCCESS } else { ExitCode::FAILURE })
}

/// Callers 0 and 1 write on the members of this process, and caller 2 reads on both.
const FIRST_CLIENT_CALLER: u32 = 3;

/// Returns the tasks in the order of their caller numbers.
fn spawn_callers(
    args: &Args,
    members: &[Service; 2],
    peers: &str,
    [on_members, on_client]: &[Arc<Progress>; 2],
) -> Result<Vec<JoinHandle<Outcomes>>> {
    let (apps, share) = (members.each_ref().map(|member| member.handle().clone()), args.share());
    let mut tasks = Vec::new();
    for (caller, app) in (0..).zip(apps.clone()) {
        let progress = Arc::clone(on_members);
        tasks.push(tokio::spawn(async move {
            call_member(&app, caller, share, &progress.stop, |_, method, started, error| {
                progress.record(method, started, error);
            })
            .await
        }));
    }
    let progress = Arc::clone(on_members);
    tasks.push(tokio::spawn(async move { read_members(&apps, 0, &progress).await }));
    let client = Client::new(&Runtime::new()?, peers)?.group::<Counters>(GROUP)?;
    for caller in FIRST_CLIENT_CALLER..FIRST_CLIENT_CALLER + share {
        let (client, progress) = (client.clone(), Arc::clone(on_client));
        tasks.push(tokio::spawn(async move { call_remotely(&client, caller, &progress).await }));
    }
    Ok(tasks)
}

fn wait_until(description: &str, mut condition: impl FnMut() -> Result<bool>) -> Result<()> {
    let deadline = Instant::now() + Duration::from_secs(60);
    while !condition()? {
        if Instant::now() > deadline {
            return Err(format!("timed out waiting for {description}").into());
        }
        sleep(Duration::from_millis(5));
    }
    Ok(())
}

/// Waits until the members and the client have each completed a write that starts from now on.
fn wait_for_writes(progress: &[Arc<Progress>; 2]) -> Result<()> {
    let now = Instant::now();
    wait_until("writes", || Ok(progress.iter().all(|callers| callers.has_resumed_after(now))))
}

fn take_pauses(progress: &[Arc<Progress>; 2]) -> [Duration; 2] {
    progress.each_ref().map(|callers| callers.take_pause())
}

/// Transfers leadership to `victim`, retrying until all `members` recognize it as leader.
fn make_leader(members: &[Service], victim: &PeerId) -> Result<()> {
    wait_until("the child process to become leader", || {
        if let Some(leader) = members.iter().find(|member| member.node().is_leader()) {
            let target = Some(victim.clone());
            drop(block_on(leader.node().transfer_leadership(target, Duration::from_secs(5))));
        }
        Ok(members.iter().all(|member| member.node().leader().as_ref() == Some(victim)))
    })
}

/// Compares the state of both members with `outcomes`, which is indexed by caller. Returns the
/// report, and whether the run has passed.
fn verify(args: &Args, members: &[Service; 2], outcomes: &[Outcomes]) -> Result<(Value, bool)> {
    let read = |member: &Service| block_on(member.handle().read(Counters::clone));
    let states = [read(&members[0])?, read(&members[1])?];
    let (mut is_exact, mut failed) = (true, 0);
    let mut summarize = |callers: Range<u32>, pending: u32| {
        let (mut total, mut applied) = (Outcomes::default(), 0);
        for caller in callers {
            let outcomes = outcomes[caller as usize];
            let [first, second] = states.each_ref().map(|state| state.get(caller));
            let out_of_order = first.out_of_order.max(second.out_of_order);
            let counts = [first.count, second.count];
            if !outcomes.allows(first.count, pending.into())
                || first.count != second.count
                || outcomes.wrong + out_of_order > 0
            {
                eprintln!("caller {caller}: {outcomes:?}: {counts:?}, {out_of_order} out of order");
                is_exact = false;
            }
            applied += first.count;
            total.acknowledged += outcomes.acknowledged;
            total.rejected += outcomes.rejected;
            total.unknown += outcomes.unknown;
        }
        let Outcomes { acknowledged, rejected, unknown, .. } = total;
        // Calls may fail on the victim, which can be suspended or far behind.
        failed += if pending == 0 { rejected + unknown } else { 0 };
        json!({
            "acknowledged": acknowledged, "applied": applied,
            "rejected": rejected, "unknown": unknown,
        })
    };
    let first_victim_caller = FIRST_CLIENT_CALLER + args.share();
    let mut report = json!({
        "members": summarize(0..FIRST_CLIENT_CALLER, 0),
        "client": summarize(FIRST_CLIENT_CALLER..first_victim_caller, 0),
        "victim": summarize(first_victim_caller..outcomes.len() as u32, args.share()),
    });
    report["exact"] = is_exact.into();
    Ok((report, is_exact && failed == 0))
}

/// Each element of `pauses` holds the pause on the members and on the client after one fault.
fn summarize_pauses(pauses: &[[Duration; 2]]) -> Value {
    let quantiles = |callers: usize| {
        let mut sorted: Vec<_> = pauses.iter().map(|pause| pause[callers]).collect();
        sorted.sort_unstable();
        let millis = |pause: &Duration| pause.as_micros() as f64 / 1000.0;
        json!({ "p50": sorted.get(sorted.len() / 2).map(millis), "max": sorted.last().map(millis) })
    };
    let longest = pauses.iter().map(|[members, client]| members.max(client).as_millis());
    let slow: Vec<_> = longest.enumerate().filter(|(_, millis)| *millis > 300).collect();
    json!({
        "count": pauses.len(),
        "member_pause_ms": quantiles(0),
        "client_pause_ms": quantiles(1),
        "number_and_ms_above_300_ms": slow,
    })
}
