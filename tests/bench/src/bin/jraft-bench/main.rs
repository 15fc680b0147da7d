//! `jraft-bench`: measures the calls of an `App` ([`app`]), or runs one member of a group that
//! measures `Node::apply`.
//!
//! That member behaves like the SOFAJRaft program in `tests/interop/java`: startup, load
//! generation, the sequence numbers in the payloads and shutdown are the same. The two programs can
//! therefore be members of one group.

mod app;
mod args;
mod load;
mod machine;
mod permits;
mod requests;
mod schedule;
mod state_file;

use std::error::Error;
use std::io::{self, Write};
use std::process::ExitCode;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use futures_util::future::{join_all, select_all, try_join_all};
use jraft_core::memory::{MemoryLogEngine, MemorySnapshotStorage};
use jraft_core::storage::SharedLogEngine;
use jraft_core::{GroupId, Node, RaftGroupService, Runtime};
use jraft_example::counter::group_names;
use jraft_example::logging::{exit_status, to_stderr};
use jraft_example::real_time;
use serde::Serialize;
use slog::{Level, Logger};

use args::{BenchArgs, Mode, SyncMode};
use load::Load;
use machine::{BenchMachine, SharedState};

fn main() -> ExitCode {
    exit_status(run_mode(&Mode::parse()))
}

fn run_mode(mode: &Mode) -> Result<ExitCode, Box<dyn Error>> {
    let mut tokio = tokio::runtime::Builder::new_multi_thread();
    tokio.enable_all();
    match mode {
        Mode::App(args) => tokio.worker_threads(1).build()?.block_on(app::run(args)),
        // One thread per CPU, as `#[tokio::main]` gives an application.
        Mode::Worker(args) => tokio.build()?.block_on(app::worker::run(args)),
        Mode::Member(args) => tokio.worker_threads(1).build()?.block_on(run(args)),
    }
}

/// Runs until a signal arrives, a node fails, or the benchmark's lifetime is over.
async fn run(args: &BenchArgs) -> Result<ExitCode, Box<dyn Error>> {
    let log = to_stderr(Level::Info);
    let signal = real_time::shutdown_signal()?;
    let runtime = args.tls.runtime_builder().logger(log.clone());
    let runtime = if args.insecure { runtime.insecure() } else { runtime };
    let runtime = runtime.options(args.options()?.runtime).build()?;
    let names = group_names(&args.group, args.groups)?;
    let groups = try_join_all(names.into_iter().map(|name| start(args, name, &runtime))).await?;
    if args.check_requests {
        real_time::spawn(requests::check(runtime.user_client(), args.peers.clone(), log.clone()));
    }
    let runs =
        groups.iter().map(|(service, state)| Box::pin(run_group(args, service, state, &log)));
    let result = tokio::select! {
        biased;
        _ = signal => Ok(()),
        (result, ..) = select_all(runs) => result,
    };
    for (_, shared_state) in &groups {
        print(&shared_state.exit_report(&args.me))?;
    }
    let shutdowns = join_all(groups.into_iter().map(|(service, _)| service.shutdown()));
    real_time::timeout(SHUTDOWN_TIMEOUT, shutdowns).await;
    Ok(result.map(|()| ExitCode::SUCCESS)?)
}

async fn run_group(
    args: &BenchArgs,
    service: &RaftGroupService,
    shared_state: &Arc<SharedState>,
    log: &Logger,
) -> io::Result<()> {
    tokio::select! {
        biased;
        status = service.stopped() => Err(io::Error::other(status.to_string())),
        result = run_load_as_leader(args, service, shared_state) => result,
        () = log_progress(args.progress_ms, service.node(), shared_state, log) => Ok(()),
        () = shared_state.track_snapshot_saves(service.node()) => Ok(()),
    }
}

/// Prints a line of JSON.
fn print(line: &impl Serialize) -> io::Result<()> {
    let mut out = io::stdout();
    writeln!(out, "{}", serde_json::to_string(line)?)?;
    out.flush()
}

async fn start(
    args: &BenchArgs,
    group: GroupId,
    runtime: &Runtime,
) -> Result<(RaftGroupService, Arc<SharedState>), Box<dyn Error>> {
    let options = args.options()?;
    let builder = RaftGroupService::builder(group, args.me.clone())
        .runtime(runtime)
        .initial_conf(args.peers.clone())
        .options(options);
    let builder = if args.sync == SyncMode::Memory {
        builder
            .log_engine(&SharedLogEngine::new(MemoryLogEngine::new()))
            .snapshot_storage(MemorySnapshotStorage::new())
    } else {
        builder.shared_data_dir(&args.data)
    };
    let builder =
        if args.check_requests { builder.user_processor(|_| requests::Uppercase) } else { builder };
    let shared_state = Arc::new(SharedState::default());
    let service = builder.start(BenchMachine::new(&shared_state, args.state_mib)).await?;
    Ok((service, shared_state))
}

/// Waits for leadership, runs the load once, then stays up so that followers can catch up. The
/// SOFAJRaft process does the same.
async fn run_load_as_leader(
    args: &BenchArgs,
    service: &RaftGroupService,
    shared_state: &Arc<SharedState>,
) -> io::Result<()> {
    let lifetime = Duration::from_secs(args.warmup + args.seconds) + DELAY_AFTER_LOAD;
    let end = real_time::now() + lifetime;
    while real_time::now() < end {
        if shared_state.is_leader() {
            real_time::sleep(DELAY_BEFORE_LOAD).await;
            if shared_state.is_leader() {
                if args.seconds > 0 {
                    let load =
                        Load { node: service.node().clone(), machine: Arc::clone(shared_state) };
                    print(&load.run(args).await?)?;
                }
                real_time::sleep(DELAY_AFTER_LOAD).await;
                break;
            }
        }
        real_time::sleep(Duration::from_millis(20)).await;
    }
    Ok(())
}

/// Periodically logs progress and issues a read, which also exercises follower reads. Runs until
/// dropped.
async fn log_progress(interval_ms: u64, node: &Node, shared_state: &SharedState, log: &Logger) {
    let reads = Arc::new(AtomicU64::new(0));
    if interval_ms == 0 {
        return std::future::pending().await;
    }
    loop {
        real_time::sleep(Duration::from_millis(interval_ms)).await;
        let (read, succeeded) = (node.read_index(), Arc::clone(&reads));
        real_time::spawn(async move {
            let is_ok = read.await.is_ok();
            succeeded.fetch_add(is_ok.into(), Ordering::Relaxed);
        });
        let reads = reads.load(Ordering::Relaxed);
        slog::info!(log, "progress";
            "group" => node.group().as_str(),
            "reads" => reads,
            "is_leader" => shared_state.is_leader(),
            "applied" => shared_state.applied_count());
    }
}

const DELAY_BEFORE_LOAD: Duration = Duration::from_secs(1);
const DELAY_AFTER_LOAD: Duration = Duration::from_secs(120);
const SHUTDOWN_TIMEOUT: Duration = Duration::from_secs(2);
