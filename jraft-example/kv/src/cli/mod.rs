//! The command line.

mod demo;
mod options;
mod serve;

use clap::{Parser, Subcommand};

use crate::{Result, script};

/// Locks, rate limits and sessions that survive a failover, for Redis clients
///
/// A write is acknowledged once a quorum has persisted it, and reads are never stale. It stores
/// strings and hashes, with expiry, transactions and Lua scripts. Start with `jraft-kv demo`.
/// `jraft-admin ADDRESS cluster` operates a cluster.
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
    /// Run the scripts of the parent process
    #[command(hide = true)]
    Interpreter,
}

impl Cli {
    /// Runs the command.
    ///
    /// # Errors
    /// Returns the message to print.
    pub fn run(self) -> Result<()> {
        match self.command {
            Command::Demo(args) => block_on(demo::run(args)),
            Command::Serve(args) => block_on(serve::run(*args)),
            Command::Interpreter => {
                Ok(script::run_interpreter().map_err(|error| error.to_string())?)
            }
        }
    }
}

fn block_on(command: impl Future<Output = Result<()>>) -> Result<()> {
    let tokio = tokio::runtime::Runtime::new()?;
    let result = tokio.block_on(command);
    // Dropping the runtime would wait for a blocked disk.
    tokio.shutdown_background();
    result
}
