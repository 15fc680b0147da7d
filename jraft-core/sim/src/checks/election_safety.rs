//! Invariant `election_safety`: each term has at most one leader, elected by the durable votes of a
//! quorum. A vote counts only if the incarnation that the configuration records has persisted it.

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
        if is_first_leader {
            return check_vote_quorum(*node, *view, facts);
        }
        // Two incarnations at one address are two leaders.
        let previous = &facts.nodes[*node];
        if !previous.role.is_leader_like() || previous.term != view.term() {
            return Err(format!("election_safety: node {node} won term {} twice", view.term()));
        }
        Ok(())
    }
}

/// Checks that a quorum has persisted its votes for the new leader `node`. `view` is that node's
/// in-memory state, and `facts` holds what the simulator has observed about all nodes.
fn check_vote_quorum(node: usize, view: &dyn NodeView, facts: &Facts) -> Verdict {
    let term = view.term();
    let candidate = &facts.peers[node];
    let has_voted = |peer: &PeerId| {
        let Some(voter) = facts.node_index(peer) else { return false };
        let incarnations =
            facts.nodes[voter].durability.lock().incarnations_with_vote(term, candidate);
        match view.conf().incarnation(peer) {
            Some(recorded) => incarnations.contains(&recorded),
            None => !incarnations.is_empty(),
        }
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

    use super::super::support::{FakeNode, World, assert_violates, peer};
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

    #[test]
    fn detects_two_leaders_at_one_address() {
        let mut world = World::new(ElectionSafety::default());
        world.persist_meta(0, 3, Some(0));
        world.persist_meta(2, 3, Some(0));
        world.inspect(0, &leader(3)).unwrap();
        world.replace_directory(0, /* incarnation */ 7);
        world.start(0).unwrap();
        world.persist_meta(0, 3, Some(0));
        assert_violates(&world.inspect(0, &leader(3)), "election_safety");
    }

    #[test]
    fn counts_only_vote_of_recorded_incarnation() {
        let elect = |recorded_incarnation| {
            let mut world = World::new(ElectionSafety::default());
            world.replace_directory(2, /* incarnation */ 7);
            world.persist_meta(0, 3, Some(0));
            world.persist_meta(2, 3, Some(0));
            let mut leader = leader(3);
            leader.conf.record_incarnation(&peer(2), recorded_incarnation);
            world.inspect(0, &leader)
        };
        elect(7).unwrap();
        assert_violates(&elect(8), "election_safety");
    }
}
