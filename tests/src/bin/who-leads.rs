//! `who-leads GROUP PEERS`: queries each peer over Bolt and prints the leader that a majority
//! reports.

#![allow(clippy::print_stdout, reason = "a command-line tool prints its result")]

use std::collections::BTreeMap;
use std::error::Error;
use std::process::ExitCode;

use clap::Parser;
use jraft_core::admin::CliService;
use jraft_core::{Configuration, GroupId, PeerId, block_on};
use jraft_example::certificates::Certificates;

#[derive(Parser)]
struct Args {
    group: GroupId,
    peers: Configuration,
    #[command(flatten)]
    certificates: Certificates,
}

fn main() -> ExitCode {
    match find_leader(&Args::parse()) {
        Ok(Some(leader)) => println!("{leader}"),
        Ok(None) => return ExitCode::FAILURE,
        Err(error) => {
            println!("{error}");
            return ExitCode::from(2);
        }
    }
    ExitCode::SUCCESS
}

fn find_leader(
    Args { group, peers, certificates }: &Args,
) -> Result<Option<PeerId>, Box<dyn Error>> {
    let runtime = certificates.runtime_builder().build()?;
    let cli = CliService::new(&runtime);
    let mut count_by_leader = BTreeMap::<PeerId, usize>::new();
    for peer in peers.peers() {
        if let Ok(leader) = block_on(cli.leader_known_to(group, peer)) {
            *count_by_leader.entry(leader).or_default() += 1;
        }
    }
    let quorum = peers.quorum();
    Ok(count_by_leader.into_iter().find(|&(_, count)| count >= quorum).map(|(leader, _)| leader))
}
