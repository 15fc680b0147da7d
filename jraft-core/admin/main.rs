//! `jraft-admin`: `CliService` for the command line.
#![allow(clippy::print_stderr, reason = "a program says what is wrong")]

mod args;
mod commands;
mod output;
mod snapshot;
mod status;
mod top;
mod why;

use std::io;
use std::process::ExitCode;

use clap::Parser;
use jraft_core::admin::CliService;

use args::Args;
use commands::Tool;
use output::{Failure, print};

#[tokio::main(flavor = "current_thread")]
async fn main() -> ExitCode {
    let args = Args::parse();
    let runtime = match args.runtime() {
        Ok(runtime) => runtime,
        Err(error) => {
            eprintln!("{error}");
            return ExitCode::from(Failure::REFUSED);
        }
    };
    let tool = Tool {
        cli: CliService::new(&runtime).change_timeout(args.wait()),
        runtime,
        group: args.group,
        peers: args.peers,
    };
    let ending = tool.run(args.command).await;
    // Each line in one piece: others may write to the same file.
    let mut err = io::LineWriter::new(io::stderr());
    print(ending, args.json, &mut io::stdout(), &mut err).unwrap_or_else(|error| {
        // It was done, and the result cannot be shown.
        eprintln!("cannot print: {error}");
        ExitCode::from(Failure::UNKNOWN)
    })
}
