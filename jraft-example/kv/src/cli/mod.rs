//! The command line.

mod demo;
mod options;
mod serve;

use clap::{Parser, Subcommand};

/// A sharded, durable key-value server for Redis clients
///
/// A write is acknowledged once a quorum has persisted it, and reads are never stale. It stores
/// strings, with counters, expiry and locks. Start with `jraft-kv demo`. `jraft-admin ADDRESS
/// cluster` operates a cluster.
#[derive(Parser)]
#[command(name = "jraft-kv", version)]
pub struct Cli {
    #[command(subcommand)]
    command: Command,
}

#[derive(Subcommand)]
enum Command {
    Demo(demo::Args),
    Serve(Box<options::ServeArgs>),
}

impl Cli {
    /// Runs the command.
    ///
    /// # Errors
    /// Returns the message to print.
    pub async fn run(self) -> crate::Result<()> {
        match self.command {
            Command::Demo(args) => demo::run(args).await,
            Command::Serve(args) => serve::run(*args).await,
        }
    }
}
