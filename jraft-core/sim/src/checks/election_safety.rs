//! Invariant `election_safety`: each term has at most one leader, elected by the durable votes of a
//! quorum.

use std::collections::BTreeMap;

use jraft_core::sim::NodeView;
use jraft_core::{PeerId, Term};

use super::confs::find_voter_set_without_quorum;
use super::facts::Facts;
use super::{Check, Observation, Verdict};

/// Checks election safety (`election_safety`).
#[derive(Default)]
pub struct ElectionSafety {
    /// The node that led each term.
    leaders: BTreeMap<Term, usize>,
}

impl ElectionSafety {
    /// Records that `node` leads `term`, and checks that no other node has led it.
    pub(crate) fn check_leader(&mut self, node: usize, term: Term) -> Verdict {
        let first_leader = *self.leaders.entry(term).or_insert(node);
        if first_leader != node {
            return Err(format!(
                "election_safety: nodes {first_leader} and {node} both lead term {term}"
            ));
        }
        Ok(())
    }
}

impl Check for ElectionSafety {
    fn observe(&mut self, observation: &Observation<'_>, facts: &Facts) -> Verdict {
        let Observation::Inspected { node, view } = observation else { return Ok(()) };
        // The leader-like roles are `Leader` and `Transferring`.
        if !view.role().is_leader_like() {
            return Ok(());
        }
        let is_first_leader = !self.leaders.contains_key(&view.term());
        self.check_leader(*node, view.term())?;
        if is_first_leader { check_vote_quorum(*node, *view, facts) } else { Ok(()) }
    }
}

/// Checks that a quorum has persisted its votes for the new leader `node`. `view` is that node's
/// in-memory state, and `facts` holds what the simulator has observed about all nodes.
fn check_vote_quorum(node: usize, view: &dyn NodeView, facts: &Facts) -> Verdict {
    let term = view.term();
    let candidate = &facts.peers[node];
    let has_voted = |peer: &PeerId| {
        let voter = facts.node_index(peer);
        voter.is_some_and(|voter| {
            facts.nodes[voter].durability.lock().was_vote_durable(term, candidate)
        })
    };
    match find_voter_set_without_quorum(view.conf(), has_voted) {
        Some((count, voters)) => Err(format!(
            "election_safety: node {node} leads term {term} with durable votes from only {count} \
             of {voters}"
        )),
        None => Ok(()),
    }
}

#[cfg(test)]
mod tests {
    use jraft_core::status::Role;

    use super::super::support::{FakeNode, World, assert_violates};
    use super::*;

    // In these tests, the arguments of `persist_meta` are the node, its term, and its vote.
    fn leader(term: u64) -> FakeNode {
        FakeNode::new(Role::Leader, term, &[])
    }

    #[test]
    fn counts_vote_of_node_that_has_moved_to_newer_term() {
        let mut world = World::new(ElectionSafety::default());
        world.persist_meta(0, 3, Some(0));
        world.persist_meta(2, 3, Some(0));
        world.persist_meta(2, 4, None);
        world.inspect(0, &leader(3)).unwrap();
        world.inspect(0, &leader(3)).unwrap();
        world.persist_meta(1, 4, Some(1));
        world.persist_meta(2, 4, Some(1));
        world.inspect(1, &leader(4)).unwrap();
    }

    #[test]
    fn detects_two_leaders() {
        let mut world = World::new(ElectionSafety::default());
        world.persist_meta(0, 3, Some(0));
        world.persist_meta(2, 3, Some(0));
        world.inspect(0, &leader(3)).unwrap();
        assert_violates(&world.inspect(1, &leader(3)), "election_safety");
    }

    #[test]
    fn detects_leader_without_quorum() {
        let mut world = World::new(ElectionSafety::default());
        world.persist_meta(0, 3, Some(0));
        world.persist_meta(2, 3, Some(1));
        assert_violates(&world.inspect(0, &leader(3)), "election_safety");
    }
}
