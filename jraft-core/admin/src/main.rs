//! `jraft-admin`: a command-line front end for `CliService`.
#![allow(clippy::print_stderr, reason = "a command-line tool prints its errors")]

mod admin;
#[cfg(feature = "object-store")]
mod archive;
mod args;
mod backup;
mod cluster;
mod cluster_status;
mod commands;
#[cfg(feature = "object-store")]
mod copy;
mod init;
mod members;
mod output;
mod overview;
mod paths;
mod place;
mod progress;
#[cfg(feature = "object-store")]
mod remote;
mod reset;
mod script;
mod secret;
mod snapshot;
mod spelling;
mod sql;
#[cfg(feature = "sqlite")]
mod sqlite;
mod status;
mod top;
mod typed;
mod why;

use std::io;
use std::process::ExitCode;

use jraft_core::admin::CliService;

use admin::Admin;
use args::{Args, Command};
use output::{EXIT_UNKNOWN, Failure, Output, print};

#[tokio::main(flavor = "current_thread")]
async fn main() -> ExitCode {
    let mut args = Args::parse_or_exit();
    let result = run(&mut args).await;
    // Write whole lines, so that they do not interleave with the output of other processes that
    // share stderr.
    let mut err = io::LineWriter::new(io::stderr());
    print(result, args.json, &mut io::stdout(), &mut err).unwrap_or_else(|error| {
        // The command has run, but its outcome could not be reported.
        eprintln!("cannot print the result: {error}");
        ExitCode::from(EXIT_UNKNOWN)
    })
}

/// Runs the command. Shows a progress bar if standard error is a terminal.
async fn run(args: &mut Args) -> Result<Output, Failure> {
    if let Command::Secret(command) = &args.command {
        return command.run(args.tls.secret());
    }
    let runtime = args.runtime()?;
    let bar = progress::new_bar();
    let updated_bar = bar.clone();
    let cli = CliService::new(&runtime).change_timeout(args.operation_timeout());
    let cli = cli.on_progress(move |finished, total| {
        updated_bar.set_length(total as u64);
        updated_bar.set_position(finished as u64);
    });

    let mut admin = Admin {
        cli,
        runtime,
        peers: args.peers.clone().unwrap_or_default(),
        group: None,
        health_wait: args.health_wait(),
        timeout: args.operation_timeout(),
    };
    if let Some(choice) = args.group.as_ref().filter(|_| !args.command.reads_archive()) {
        admin.select_group(choice).await?;
    }
    admin.respell(&mut args.command).await;
    let result = admin.run(args, &bar).await;
    bar.finish_and_clear();
    result
}
