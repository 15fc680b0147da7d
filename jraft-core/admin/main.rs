//! `jraft-admin`: a command-line front end for `CliService`.
#![allow(clippy::print_stderr, reason = "a command-line tool prints its errors")]

mod all_groups;
mod args;
mod commands;
mod output;
mod reset;
mod snapshot;
mod status;
mod top;
mod why;

use std::io;
use std::process::ExitCode;

use clap::Parser;
use jraft_core::Runtime;
use jraft_core::admin::CliService;

use all_groups::args::ClusterArgs;
use all_groups::cluster::Cluster;
use args::{Args, CommonArgs};
use commands::Admin;
use output::{EXIT_UNKNOWN, Failure, Output, print};

#[tokio::main(flavor = "current_thread")]
async fn main() -> ExitCode {
    if let Some(ClusterArgs { peers, command, common, .. }) = ClusterArgs::parse_if_requested() {
        let election_wait = common.election_wait();
        let command = async |cli, runtime| {
            all_groups::run(Cluster { cli, runtime, seeds: peers.0, election_wait }, command).await
        };
        return run(&common, command).await;
    }
    let Args { group, peers, command, common } = Args::parse();
    let may_mean_all_groups = group.as_str() == "groups";
    let election_wait = common.election_wait();
    let command =
        async |cli, runtime| Admin { cli, runtime, group, peers, election_wait }.run(command).await;
    let exit_code = run(&common, command).await;
    if may_mean_all_groups && exit_code != ExitCode::SUCCESS {
        eprintln!("`groups` was taken as a group name. For all groups, write `--all-groups`.");
    }
    exit_code
}

/// Runs `command` with a client that has the options `args`, and prints the result.
async fn run(
    args: &CommonArgs,
    command: impl AsyncFnOnce(CliService, Runtime) -> Result<Output, Failure>,
) -> ExitCode {
    let result = match args.runtime() {
        Ok(runtime) => {
            let cli = CliService::new(&runtime).change_timeout(args.operation_timeout());
            command(cli, runtime).await
        }
        Err(error) => Err(Failure::invalid(error.to_string())),
    };
    // Write whole lines, so that they do not interleave with the output of other processes that
    // share stderr.
    let mut err = io::LineWriter::new(io::stderr());
    print(result, args.json, &mut io::stdout(), &mut err).unwrap_or_else(|error| {
        // The command has run, but its outcome could not be reported.
        eprintln!("cannot print the result: {error}");
        ExitCode::from(EXIT_UNKNOWN)
    })
}
