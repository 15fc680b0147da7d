//! `move-leader GROUP PEERS TARGET`: requests a leadership transfer over Bolt.

#![allow(clippy::print_stderr, reason = "a command-line tool reports errors on stderr")]

use std::process::ExitCode;

use clap::Parser;
use jraft_core::admin::CliService;
use jraft_core::{Configuration, GroupId, PeerId, block_on};
use jraft_example::certificates::Certificates;

#[derive(Parser)]
struct Args {
    group: GroupId,
    peers: Configuration,
    target: PeerId,
    #[command(flatten)]
    certificates: Certificates,
}

fn main() -> ExitCode {
    if let Err(error) = transfer_leadership(&Args::parse()) {
        eprintln!("{error}");
        return ExitCode::FAILURE;
    }
    ExitCode::SUCCESS
}

fn transfer_leadership(args: &Args) -> Result<(), Box<dyn std::error::Error>> {
    let cli = CliService::new(&args.certificates.runtime_builder().build()?);
    Ok(block_on(cli.transfer_leader(&args.group, &args.peers, Some(&args.target)))?)
}
