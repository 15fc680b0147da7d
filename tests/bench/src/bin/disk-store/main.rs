//! `disk-store`: one member of a key-value store, which `tests/bench/on-disk.py` controls.
//!
//! It prints a line of JSON once it has started, and one for each [`Request`] on stdin.

mod groups;
mod store;

use std::error::Error;
use std::io::{self, Write};
use std::path::PathBuf;
use std::process::ExitCode;
use std::time::Duration;

use clap::Parser;
use futures_util::{StreamExt, TryStreamExt, stream};
use jraft_core::option::ApplyTaskMode;
use jraft_core::{Configuration, NodeOptions, PeerId, RaftGroupBuilder, RaftGroupService, Runtime};
use jraft_example::ledger::Table;
use jraft_example::logging::{exit_status, to_stderr};
use jraft_example::settings::{Settings, parse_member, parse_members};
use serde::Deserialize;
use serde_json::{Value, json};
use slog::Level;

use store::{Handle, Values, write};

/// Run one member of the benchmark tests/bench/on-disk.py
#[derive(Parser)]
#[command(name = "disk-store", version)]
struct Arguments {
    /// Data directory
    dir: PathBuf,
    /// Address of this member: host:port
    #[arg(value_parser = parse_member)]
    me: PeerId,
    /// Initial members [default: wait to be added]
    #[arg(value_parser = parse_members)]
    peers: Option<Configuration>,
    /// `rows`, or with the Cargo feature of that name, `sqlite`
    #[arg(long, default_value = "rows")]
    store: String,
    /// Run this many groups under a constant load, instead of reading requests
    #[arg(long)]
    groups: Option<u32>,
    #[command(flatten)]
    settings: Settings,
}

impl Arguments {
    fn builder(&self, group: &str, runtime: &Runtime) -> Result<RaftGroupBuilder, Box<dyn Error>> {
        // With many groups, the writes in flight can take more than a second.
        let mut options = NodeOptions::default();
        options.apply_task_mode = ApplyTaskMode::Blocking;
        Ok(RaftGroupService::builder(group, self.me.clone())
            .runtime(runtime)
            .initial_conf(self.peers.clone().unwrap_or_default())
            .shared_data_dir(&self.dir)
            .options(self.settings.apply_to(options)?))
    }
}

#[derive(Deserialize)]
#[serde(rename_all = "snake_case", tag = "type")]
enum Request {
    /// Writes the keys, with or without request IDs.
    Write { keys: Vec<u64>, with_ids: bool },
    /// Returns the highest key, in a linearizable read.
    Read,
    /// Adds a voter. Only the leader accepts this.
    Add { peer: String },
    /// Reports the role, and the number of entries since the last checkpoint.
    Status,
}

const IN_FLIGHT: usize = 256;

#[tokio::main(flavor = "current_thread")]
async fn main() -> ExitCode {
    let args = Arguments::parse();
    exit_status(match args.store.as_str() {
        "rows" => run::<jraft_db::rows::Rows>(args).await,
        #[cfg(feature = "sqlite")]
        "sqlite" => run::<jraft_db::sqlite::Sqlite>(args).await,
        other => Err(format!("this build has no store named {other}").into()),
    })
}

async fn run<S: Table>(args: Arguments) -> Result<ExitCode, Box<dyn Error>> {
    let options = args.settings.apply_to(NodeOptions::default())?.runtime;
    let runtime = Runtime::builder().options(options).logger(to_stderr(Level::Info)).build()?;
    if let Some(count) = args.groups {
        groups::run::<S>(&args, count, &runtime).await?;
        return Ok(ExitCode::SUCCESS);
    }
    let service = args.builder("store", &runtime)?.start_stored(Values::<S>::default()).await?;
    writeln!(io::stdout(), "{{}}")?;
    for line in io::stdin().lines() {
        let result = respond(serde_json::from_str(&line?)?, service.handle()).await;
        let response = result.unwrap_or_else(|error| json!({ "error": error.to_string() }));
        writeln!(io::stdout(), "{response}")?;
    }
    service.shutdown().await?;
    Ok(ExitCode::SUCCESS)
}

async fn respond<S: Table>(request: Request, store: &Handle<S>) -> Result<Value, Box<dyn Error>> {
    Ok(match request {
        Request::Write { keys, with_ids } => {
            let writes = stream::iter(keys).map(|key| write(store, key, with_ids));
            let latencies: Vec<_> = writes.buffered(IN_FLIGHT).try_collect().await?;
            json!({ "max_latency_s": latencies.iter().max().map(Duration::as_secs_f64) })
        }
        Request::Read => {
            let last = store.read(S::last).await?.map_err(|error| error.to_string())?;
            json!({ "last_key": last.map(|(key, _)| key) })
        }
        Request::Add { peer } => {
            json!({ "members": store.node().add_peer(peer.parse()?).await?.to_string() })
        }
        Request::Status => {
            let status = store.node().status();
            json!({
                "role": status.role.to_string(),
                "since_checkpoint": status.last_log.index.0.saturating_sub(status.snapshot.index.0),
            })
        }
    })
}
