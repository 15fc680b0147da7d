//! Finds the members that typed addresses refer to.

use std::net::Ipv4Addr;

use jraft_core::members::Endpoint;
use jraft_core::{Configuration, PeerId};

use crate::admin::Admin;
use crate::args::{Command, Filter, GroupCommand, TransferTarget};

impl Admin {
    /// Replaces each address in `command` with the spelling that the members use. They compare
    /// addresses as strings, and would take `NODE1:8081` and `node1:8081` for two members.
    pub(crate) async fn respell(&self, command: &mut Command) {
        let mut typed = Vec::new();
        for_each_address(command, &mut |address| typed.push(PeerId::from(address.clone())));
        // An IPv4 address has only one spelling.
        if typed.iter().all(|peer| peer.endpoint().host().parse::<Ipv4Addr>().is_ok()) {
            return;
        }
        let inventory = self.try_inventory(&typed).await;
        let nodes = inventory.groups.values().flat_map(|group| group.nodes.values());
        let peers = nodes.flat_map(|node| node.status.members().chain([&node.status.id]));
        let known: Vec<&Endpoint> = peers.map(PeerId::endpoint).collect();
        for_each_address(command, &mut |address| {
            *address = address.spelled_as_in(known.iter().copied());
        });
    }
}

/// Calls `visit` with each address of a member in `command`. A sharded cluster finds its machines
/// by itself.
fn for_each_address(command: &mut Command, visit: &mut dyn FnMut(&mut Endpoint)) {
    match command {
        Command::CanRestart { address: Some(address) }
        | Command::Groups(Filter { on: Some(address), .. }) => visit(address),
        Command::Replace { old, new } => {
            visit_peer(old, visit);
            visit_peer(new, visit);
        }
        Command::OneGroup(
            GroupCommand::Add { peer }
            | GroupCommand::Remove { peer }
            | GroupCommand::AddLearner { peer }
            | GroupCommand::RemoveLearner { peer }
            | GroupCommand::Promote { peer }
            | GroupCommand::Transfer { to: TransferTarget(Some(peer)) },
        ) => visit_peer(peer, visit),
        Command::OneGroup(GroupCommand::Change { voters: list, .. })
        | Command::Snapshot { on: Some(list) }
        | Command::ResetPeers { survivors: list, .. } => {
            let mut voters = list.peers().to_vec();
            let mut learners = list.learners().to_vec();
            for peer in voters.iter_mut().chain(&mut learners) {
                visit_peer(peer, visit);
            }
            *list = Configuration::new(voters, learners);
        }
        _ => {}
    }
}

fn visit_peer(peer: &mut PeerId, visit: &mut dyn FnMut(&mut Endpoint)) {
    let mut address = peer.endpoint().clone();
    visit(&mut address);
    *peer = PeerId::new(address, peer.idx(), peer.priority());
}
