//! `counter-server`: runs one counter node. Corresponds to SOFAJRaft's `CounterServer`.

use std::process::ExitCode;

use clap::Parser;
use jraft_core::NodeOptions;
use jraft_example::logging::exit_status;
use jraft_example::server::{self, ServerArgs};

#[tokio::main]
async fn main() -> ExitCode {
    exit_status(server::run(ServerArgs::parse(), NodeOptions::default()).await)
}
