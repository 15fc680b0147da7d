//! The program that `tests/upgrade` builds with two commits: a member, and a remote client.
//!
//! It uses only the documented API, so that it compiles with 00c3e06d and every later commit. The
//! tests in `tests/suites/releases` open the archives with the same modules.
#![allow(
    clippy::disallowed_methods,
    clippy::print_stdout,
    clippy::unwrap_used,
    reason = "a test program, which runs in real time"
)]

mod apps;
mod client;
mod deployment;
mod load;
mod model;
mod sqlite;

use std::path::{Path, PathBuf};
use std::time::Duration;

use clap::Parser;
use jraft_cluster::BoxError;
use jraft_core::Runtime;
use jraft_core::rpc::UserMessage;
use jraft_db::sqlite::{FileOptions, backup_to_file, file_to_backup};

use self::client::Service;
use self::deployment::{Deployment, Member, runtime_options};

#[derive(Parser)]
struct Args {
    deployment: Deployment,
    /// The addresses of all processes: host:port,host:port
    peers: String,
    #[command(subcommand)]
    action: Action,
}

#[derive(clap::Subcommand)]
enum Action {
    /// Run one process until SIGTERM
    Run(Member),
    /// Write a round of commands, check the result, and print all data as JSON
    Fill {
        round: u16,
        /// A further command for SQLite
        #[arg(long)]
        sql: Option<String>,
    },
    /// Write and read until SIGTERM, and fail at the first error or wrong result
    Load,
    /// Send an empty request in this version of the client protocol to a group
    Probe { group: String, version: u8 },
    /// Convert a backup to an SQLite file, and that file to another backup
    Convert { from: PathBuf, to: PathBuf },
}

#[tokio::main]
async fn main() -> Result<(), BoxError> {
    let Args { deployment, peers, action } = Args::parse();
    let signal = jraft_core::shutdown_signal()?;
    let runtime = Runtime::builder().options(runtime_options()).build()?;
    match action {
        Action::Run(member) => {
            let running = member.start(runtime, deployment, &peers).await?;
            signal.await;
            running.shutdown().await?;
        }
        Action::Fill { round, sql } => {
            let service = Service::connect(&runtime, deployment, &peers).await?;
            println!("{}", serde_json::to_string(&service.fill(round, sql.as_deref()).await?)?);
        }
        Action::Load => {
            let service = Service::connect(&runtime, deployment, &peers).await?;
            load::run(&runtime, &service, async { _ = signal.await }).await?;
        }
        Action::Probe { group, version } => {
            let header = [&[version][..], &[0; 9]].concat();
            let request = UserMessage::new(format!("jraft.Client/{group}"), header);
            runtime.user_client().invoke(&peers.parse()?, request, Duration::from_secs(5)).await?;
        }
        Action::Convert { from, to } => convert(&from, &to)?,
    }
    Ok(())
}

fn convert(from: &Path, to: &Path) -> std::io::Result<()> {
    let options = FileOptions::default().prepare(sqlite::prepare);
    let file = to.with_extension("file");
    let version = backup_to_file(from, &file, &options)?;
    file_to_backup(&file, to, version, &options)?;
    std::fs::remove_file(file)
}
