//! Invariant `leader_transfer`: a leader sends TimeoutNow only when all its entries are committed,
//! and are durable on the transfer target.
//!
//! A target that lacks entries might lose the election, and a client whose entry is uncommitted
//! might never learn whether it commits. The rule does not apply to a leader that sends TimeoutNow
//! while it steps down for another reason, such as a shutdown.

use jraft_core::status::Role;
use jraft_spi::message::RaftRequest;

use super::facts::{Facts, NodeFacts};
use super::{Check, Observation, Verdict};

/// Checks the conditions for sending TimeoutNow (`leader_transfer`).
pub struct Transfer;

impl Check for Transfer {
    fn observe(&mut self, observation: &Observation<'_>, facts: &Facts) -> Verdict {
        let Observation::Sends { node, request: RaftRequest::TimeoutNow(request) } = observation
        else {
            return Ok(());
        };
        let leader = &facts.nodes[*node];
        if leader.role != Role::Transferring {
            return Ok(());
        }
        let NodeFacts { last, committed, .. } = *leader;
        if committed < last.index {
            return Err(format!(
                "leader_transfer: node {node} sent TimeoutNow before committing {last}"
            ));
        }
        let target = &request.peer;
        // The target may await its readmission. Guarantee: it then "does not campaign", which
        // `readmission` checks after a corruption. `election_safety` never counts its vote.
        let has_log = |target| facts.has_persisted(target, /* incarnation */ None, last);
        if facts.guarantees_durability() && !facts.node_index(target).is_some_and(has_log) {
            return Err(format!(
                "leader_transfer: node {node} sent TimeoutNow to {target}, which lacks {last}"
            ));
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use jraft_core::Term;
    use jraft_spi::message::TimeoutNowRequest;

    use super::super::support::{FakeNode, World, assert_violates, peer};
    use super::*;

    /// Returns the verdict when node 0, which has two entries and the commit index `committed`,
    /// sends TimeoutNow to node 1. `target_log` lists the terms of the entries that node 1 has
    /// persisted.
    fn transfer(role: Role, committed: u64, target_log: &[u64]) -> Verdict {
        let mut world = World::new(Transfer);
        world.start(0)?;
        world.persist_entries(1, target_log);
        // Show the check the state of node 0: its role, its term and the terms of its entries.
        world.inspect(0, &FakeNode::new(role, 2, &[1, 2]).committed(committed))?;
        let (group, server, term) = ("g".parse().unwrap(), peer(0), Term(2));
        let (history_id, cause) = (Default::default(), Default::default());
        let peer = peer(1);
        let request = TimeoutNowRequest { group, server, peer, term, history_id, cause };
        world.sends(0, &RaftRequest::TimeoutNow(request))
    }

    #[test]
    fn allows_transfer_to_caught_up_member() {
        transfer(Role::Transferring, 2, &[1, 2]).unwrap();
        // The rule does not apply to a node that has already stepped down.
        transfer(Role::Follower, 1, &[1]).unwrap();
    }

    #[test]
    fn detects_premature_transfer() {
        assert_violates(&transfer(Role::Transferring, 1, &[1, 2]), "leader_transfer");
        assert_violates(&transfer(Role::Transferring, 2, &[1]), "leader_transfer");
    }
}
