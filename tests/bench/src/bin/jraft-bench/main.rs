//! `jraft-bench`: one process of a group under benchmark. It has the same life, load and numbering as SOFAJRaft's process in
//! `tests/interop/java`, so that both can sit in one group.

mod args;
mod load;
mod machine;
mod permits;
mod schedule;
mod state_file;

use std::error::Error;
use std::io::{self, Write};
use std::process::ExitCode;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use clap::Parser;
use jraft_core::memory::{MemoryLogEngine, MemoryMetaStorage, MemorySnapshotStorage};
use jraft_core::storage::SharedLogEngine;
use jraft_core::{Node, RaftGroupService};
use jraft_example::logging::{exit_status, to_stderr};
use jraft_example::real_time;
use serde::Serialize;
use slog::{Level, Logger};

use args::{BenchArgs, Sync};
use load::Load;
use machine::{BenchMachine, Seen};

#[tokio::main(worker_threads = 1)]
async fn main() -> ExitCode {
    exit_status(run(&BenchArgs::parse()).await)
}

/// Runs until told to end, or until its time is over.
async fn run(args: &BenchArgs) -> Result<ExitCode, Box<dyn Error>> {
    let log = to_stderr(Level::Info);
    let told = real_time::told_to_end()?;
    let seen = Arc::new(Seen::default());
    let service = start(args, &seen, &log).await?;
    let lived = tokio::select! {
        biased;
        _ = told => Ok(()),
        status = service.stopped() => Err(io::Error::other(status.to_string())),
        lived = live(args, &service, &seen) => lived,
        () = tell_progress(args.progress_ms, service.node(), &seen, &log) => Ok(()),
        () = seen.follow_snapshots(service.node()) => Ok(()),
    };
    print(&seen.line(&args.me))?;
    real_time::within(SHUTDOWN_LIMIT, service.shutdown()).await;
    Ok(lived.map(|()| ExitCode::SUCCESS)?)
}

/// Prints a line of JSON.
fn print(line: &impl Serialize) -> io::Result<()> {
    let mut out = io::stdout();
    writeln!(out, "{}", serde_json::to_string(line)?)?;
    out.flush()
}

async fn start(
    args: &BenchArgs,
    seen: &Arc<Seen>,
    log: &Logger,
) -> Result<RaftGroupService, Box<dyn Error>> {
    let options = args.options()?;
    let runtime = args.certificates.runtime().logger(log.clone()).build()?;
    let builder = RaftGroupService::builder(args.group.clone(), args.me.clone())
        .runtime(&runtime)
        .initial_conf(args.peers.clone())
        .options(options);
    let builder = if args.sync == Sync::Memory {
        builder
            .log_engine(&SharedLogEngine::new(MemoryLogEngine::new()))
            .meta_storage(MemoryMetaStorage::new())
            .snapshot_storage(MemorySnapshotStorage::new())
    } else {
        builder.data_dir(&args.data)
    };
    Ok(builder.start(BenchMachine::new(seen, args.state_mib)).await?)
}

/// As the reference's process: waits to lead, loads the group once, and lives on so that the others can catch up.
async fn live(args: &BenchArgs, service: &RaftGroupService, seen: &Arc<Seen>) -> io::Result<()> {
    let lifetime = Duration::from_secs(args.warmup + args.seconds) + AFTER_LOAD;
    let end = real_time::now() + lifetime;
    while real_time::now() < end {
        if seen.leads() {
            real_time::sleep(BEFORE_LOAD).await;
            if seen.leads() {
                if args.seconds > 0 {
                    let load = Load { node: service.node().clone(), seen: Arc::clone(seen) };
                    print(&load.run(args).await?)?;
                }
                real_time::sleep(AFTER_LOAD).await;
                break;
            }
        }
        real_time::sleep(Duration::from_millis(20)).await;
    }
    Ok(())
}

/// Reads each time, too: whoever leads, its followers get an answer. Goes on until it is dropped.
async fn tell_progress(every_ms: u64, node: &Node, seen: &Seen, log: &Logger) {
    let reads = Arc::new(AtomicU64::new(0));
    if every_ms == 0 {
        return std::future::pending().await;
    }
    loop {
        real_time::sleep(Duration::from_millis(every_ms)).await;
        let (read, answered) = (node.read_index(), Arc::clone(&reads));
        real_time::spawn(async move {
            let is_answered = read.await.is_ok();
            answered.fetch_add(is_answered.into(), Ordering::Relaxed);
        });
        let reads = reads.load(Ordering::Relaxed);
        slog::info!(log, "progress";
            "reads" => reads, "leads" => seen.leads(), "applied" => seen.count());
    }
}

const BEFORE_LOAD: Duration = Duration::from_secs(1);
const AFTER_LOAD: Duration = Duration::from_secs(120);
const SHUTDOWN_LIMIT: Duration = Duration::from_secs(2);
