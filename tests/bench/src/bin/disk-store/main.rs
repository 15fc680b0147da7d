//! `disk-store`: one member of a key-value store on redb, which `tests/bench/on-disk.py` controls.
//!
//! It prints a line of JSON once it has started, and one for each [`Request`] on stdin.

mod groups;
mod store;

use std::error::Error;
use std::io::{self, Write};
use std::path::PathBuf;
use std::process::ExitCode;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use clap::Parser;
use futures_util::{StreamExt, TryStreamExt, stream};
use jraft_core::task::RawHandle;
use jraft_core::{Configuration, NodeOptions, PeerId, RaftGroupBuilder, RaftGroupService, Runtime};
use jraft_example::logging::{exit_status, to_stderr};
use jraft_example::real_time;
use jraft_example::settings::{Settings, parse_member, parse_members};
use redb::backends::FileBackend;
use redb::{Database, ReadableDatabase, ReadableTableMetadata};
use serde::Deserialize;
use serde_json::{Value, json};
use slog::Level;

use store::{Calls, CountedFile, ROWS, Store, VALUE_BYTES};

/// Run one member of the benchmark tests/bench/on-disk.py
#[derive(Parser)]
#[command(name = "disk-store", version)]
struct Arguments {
    /// Directory for the database and the data directory
    dir: PathBuf,
    /// Address of this member: host:port
    #[arg(value_parser = parse_member)]
    me: PeerId,
    /// Initial members [default: wait to be added]
    #[arg(value_parser = parse_members)]
    peers: Option<Configuration>,
    /// Run this many groups under a constant load, instead of reading requests
    #[arg(long)]
    groups: Option<u32>,
    #[command(flatten)]
    settings: Settings,
}

impl Arguments {
    fn builder(&self, group: &str, runtime: &Runtime) -> Result<RaftGroupBuilder, Box<dyn Error>> {
        Ok(RaftGroupService::builder(group, self.me.clone())
            .runtime(runtime)
            .initial_conf(self.peers.clone().unwrap_or_default())
            .data_dir(self.dir.join("raft"))
            .options(self.settings.apply_to(NodeOptions::default())?))
    }
}

#[derive(Deserialize)]
#[serde(rename_all = "snake_case", tag = "type")]
enum Request {
    /// Writes the keys, with or without request IDs.
    Write { keys: Vec<u64>, with_ids: bool },
    /// Counts the rows in a linearizable read.
    Read,
    /// Adds a voter. Only the leader accepts this.
    Add { peer: String },
    /// Reports the status and the measurements, and resets the maximums.
    Status,
}

const IN_FLIGHT: usize = 256;
/// The size of redb's cache. It is small, so that the library's use of memory is visible.
const CACHE_BYTES: usize = 64 << 20;

#[tokio::main(flavor = "current_thread")]
async fn main() -> ExitCode {
    exit_status(run(Arguments::parse()).await)
}

async fn run(args: Arguments) -> Result<ExitCode, Box<dyn Error>> {
    fs_err::create_dir_all(&args.dir)?;
    let options = args.settings.apply_to(NodeOptions::default())?.runtime;
    let runtime = Runtime::builder().options(options).logger(to_stderr(Level::Info)).build()?;
    if let Some(count) = args.groups {
        groups::run(&args, count, &runtime).await?;
        return Ok(ExitCode::SUCCESS);
    }
    let started = real_time::now();
    let file =
        fs_err::File::options().read(true).write(true).create(true).open(args.dir.join("redb"))?;
    let calls = Arc::new(Calls::default());
    let file = CountedFile(FileBackend::new(file.into_file()), Arc::clone(&calls));
    let database =
        Arc::new(Database::builder().set_cache_size(CACHE_BYTES).create_with_backend(file)?);
    let open_time = started.elapsed();
    let store = Store::new(Arc::clone(&database), Arc::clone(&calls));
    let service = args.builder("store", &runtime)?.start_forwarding(store).await?;
    let (store, out) = (service.handle(), &mut io::stdout());
    let start_time = started.elapsed() - open_time;
    writeln!(
        out,
        "{}",
        json!({ "open_s": open_time.as_secs_f64(), "start_s": start_time.as_secs_f64() })
    )?;
    for line in io::stdin().lines() {
        let result = respond(serde_json::from_str(&line?)?, store, &database, &calls).await;
        let mut response = result.unwrap_or_else(|error| json!({ "error": error.to_string() }));
        response["since_open_s"] = (started.elapsed() - open_time).as_secs_f64().into();
        writeln!(out, "{response}")?;
    }
    service.shutdown().await?;
    Ok(ExitCode::SUCCESS)
}

async fn respond(
    request: Request,
    store: &RawHandle,
    database: &Arc<Database>,
    calls: &Calls,
) -> Result<Value, Box<dyn Error>> {
    Ok(match request {
        Request::Write { keys, with_ids } => {
            let writes = stream::iter(keys).map(|key| write(store, key, with_ids));
            let latencies: Vec<_> = writes.buffered(IN_FLIGHT).try_collect().await?;
            json!({ "max_latency_s": latencies.iter().max().map(Duration::as_secs_f64) })
        }
        Request::Read => {
            let database = Arc::clone(database);
            let view = store.read(move || database.begin_read()).await??;
            json!({ "rows": view.open_table(ROWS)?.len()? })
        }
        Request::Add { peer } => {
            json!({ "members": store.node().add_peer(peer.parse()?).await?.to_string() })
        }
        Request::Status => {
            let status = store.node().status();
            let response = json!({
                "role": status.role.to_string(),
                "term": status.term.0,
                "since_checkpoint": status.last_log.index.0.saturating_sub(status.snapshot.index.0),
                "calls": calls,
            });
            calls.max_capture_us.store(0, Relaxed);
            calls.max_sync_us.store(0, Relaxed);
            response
        }
    })
}

/// Returns the latency of the write.
async fn write(store: &RawHandle, key: u64, with_id: bool) -> Result<Duration, jraft_core::Error> {
    let mut command = vec![key as u8; 8 + VALUE_BYTES];
    command[..8].copy_from_slice(&key.to_be_bytes());
    let started = real_time::now();
    match with_id {
        true => store.propose_once(store.new_request_id(), command).await?,
        false => store.propose(command).await?,
    };
    Ok(started.elapsed())
}
