//! The members and the client of `tests/faults/pages.py`.
#![allow(clippy::print_stdout, reason = "a script reads the results")]

mod app;

use std::marker::PhantomData;
use std::path::PathBuf;
use std::time::Duration;

use clap::{Args, Parser};
use futures_util::{StreamExt, stream};
use jraft_cluster::BoxError;
use jraft_core::client::{Client, GroupClient};
use jraft_core::{
    Configuration, Error, NodeOptions, PeerId, RaftGroupBuilder, RaftGroupService, Runtime,
};
use jraft_db::rows::Rows;
use jraft_db::sqlite::Sqlite;
use jraft_example::logging::to_stderr;
use jraft_example::settings::{Settings, parse_member, parse_members};
use serde::{Deserialize, Serialize};
use slog::Level;

use self::app::{Command, Counters, CountersApi, Get, InMemory, Query, answer};

const GROUP: &str = "counters";
const IN_FLIGHT: usize = 64;

/// A table of values that a script can check
#[derive(Parser)]
enum Task {
    /// Run a member whose table is in memory
    App(Member),
    /// Run a member on the rows store
    Rows(Member),
    /// Run a member on SQLite
    Sqlite(Member),
    /// Read a JSON array of calls from each line of input, and print an array of their outcomes
    Call {
        /// The members to use. No others are contacted
        addresses: String,
        /// How long each call is retried
        timeout_secs: u64,
    },
}

#[derive(Args)]
struct Member {
    /// Data directory
    dir: PathBuf,
    /// Address of this member: host:port
    #[arg(value_parser = parse_member)]
    me: PeerId,
    /// Initial members
    #[arg(value_parser = parse_members)]
    peers: Configuration,
    /// Start from this backup
    #[arg(long)]
    recover_from: Option<PathBuf>,
    #[command(flatten)]
    settings: Settings,
}

#[derive(Deserialize)]
#[serde(untagged)]
enum Call {
    Command(Command),
    Query(Query),
}

#[derive(Serialize)]
#[serde(rename_all = "snake_case")]
enum Outcome {
    Value(String),
    Rejected(String),
    Unknown(String),
    /// The application has failed, and the library has passed that on as its result.
    Wrong(String),
}

#[tokio::main(flavor = "current_thread")]
async fn main() -> Result<(), BoxError> {
    match Task::parse() {
        Task::App(member) => run_app(member).await,
        Task::Rows(member) => run_member::<Rows>(member).await,
        Task::Sqlite(member) => run_member::<Sqlite>(member).await,
        Task::Call { addresses, timeout_secs } => run_client(&addresses, timeout_secs).await,
    }
}

async fn run_app(member: Member) -> Result<(), BoxError> {
    let shutdown = jraft_core::shutdown_signal()?;
    let service = builder(member)?.start_app(InMemory::default()).await?;
    service.serve::<CountersApi>(|_, _| true, |rows, query| answer(query, |key| rows.get(key)))?;
    run_until(service, shutdown).await
}

async fn run_member<S: Get>(member: Member) -> Result<(), BoxError> {
    let shutdown = jraft_core::shutdown_signal()?;
    let service = builder(member)?.start_stored(Counters::<S>(PhantomData)).await?;
    service.serve::<CountersApi>(|_, _| true, |db, query| answer(query, |key| S::get(db, key)))?;
    run_until(service, shutdown).await
}

fn builder(member: Member) -> Result<RaftGroupBuilder, BoxError> {
    let options = member.settings.apply_to(NodeOptions::default())?;
    let runtime = Runtime::builder().options(options.runtime.clone());
    let runtime = runtime.logger(to_stderr(Level::Info)).build()?;
    let mut builder = RaftGroupService::builder(GROUP, member.me)
        .initial_conf(member.peers)
        .data_dir(&member.dir)
        .options(options)
        .runtime(&runtime);
    if let Some(backup) = member.recover_from {
        builder = builder.recover_from(backup);
    }
    Ok(builder)
}

async fn run_until<H>(service: RaftGroupService<H>, shutdown: impl Future) -> Result<(), BoxError> {
    tokio::select! {
        biased;
        error = service.stopped() => return Err(error.into()),
        _ = shutdown => {}
    }
    Ok(service.shutdown().await?)
}

async fn run_client(addresses: &str, timeout_secs: u64) -> Result<(), BoxError> {
    let client = Client::new(&Runtime::builder().build()?, addresses)?;
    let group = client.discovery(false).timeout(Duration::from_secs(timeout_secs)).group(GROUP)?;
    for line in std::io::stdin().lines() {
        let calls: Vec<Call> = serde_json::from_str(&line?)?;
        let outcomes = stream::iter(calls).map(|call| send(&group, call)).buffered(IN_FLIGHT);
        println!("{}", serde_json::to_string(&outcomes.collect::<Vec<_>>().await)?);
    }
    Ok(())
}

async fn send(group: &GroupClient<CountersApi>, call: Call) -> Outcome {
    match call {
        Call::Command(command) => match group.propose(command).await {
            Ok(value) => Outcome::Value(value),
            Err(Error::Rejected(rejection)) => Outcome::Rejected(rejection.to_string()),
            Err(error @ Error::Command { .. }) => Outcome::Wrong(error.to_string()),
            Err(error) => Outcome::Unknown(error.to_string()),
        },
        Call::Query(query) => match group.query(query).await {
            Ok(answer) => answer.map_or_else(Outcome::Wrong, Outcome::Value),
            Err(rejection) => Outcome::Rejected(rejection.to_string()),
        },
    }
}
