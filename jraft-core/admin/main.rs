//! `jraft-admin`: a command-line front end for `CliService`.
#![allow(clippy::print_stderr, reason = "a command-line tool prints its errors")]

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
use commands::Admin;
use output::{EXIT_FAILURE, EXIT_UNKNOWN, print};

#[tokio::main(flavor = "current_thread")]
async fn main() -> ExitCode {
    let args = Args::parse();
    let runtime = match args.runtime() {
        Ok(runtime) => runtime,
        Err(error) => {
            eprintln!("{error}");
            return ExitCode::from(EXIT_FAILURE);
        }
    };
    let admin = Admin {
        cli: CliService::new(&runtime).change_timeout(args.operation_timeout()),
        runtime,
        group: args.group,
        peers: args.peers,
    };
    let result = admin.run(args.command).await;
    // Write whole lines, so that they do not interleave with the output of other processes that
    // share stderr.
    let mut err = io::LineWriter::new(io::stderr());
    print(result, args.json, &mut io::stdout(), &mut err).unwrap_or_else(|error| {
        // The command has run, but its outcome could not be reported.
        eprintln!("cannot print the result: {error}");
        ExitCode::from(EXIT_UNKNOWN)
    })
}
