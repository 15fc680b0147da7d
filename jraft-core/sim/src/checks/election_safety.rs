//! I-1: each term has at most one leader, elected by the durable votes of a quorum.

use std::collections::BTreeMap;

use jraft_core::PeerId;
use jraft_core::storage::Term;

use super::confs::minority;
use super::facts::Facts;
use super::node_view::NodeView;
use super::{Check, Observation, Verdict};

/// Checks election safety (I-1). Holds the leader of each term.
#[derive(Default)]
pub struct ElectionSafety(BTreeMap<Term, usize>);

impl Check for ElectionSafety {
    fn observe(&mut self, observation: &Observation<'_>, facts: &Facts) -> Verdict {
        let Observation::Inspected { node, view } = observation else { return Ok(()) };
        if !view.role().is_leader_like() {
            return Ok(());
        }
        let term = view.term();
        match self.0.get(&term) {
            Some(first) if first == node => Ok(()),
            Some(first) => Err(format!("I-1: nodes {first} and {node} both lead term {term}")),
            None => {
                self.0.insert(term, *node);
                is_elected(*node, *view, facts)
            }
        }
    }
}

fn is_elected(node: usize, view: &dyn NodeView, facts: &Facts) -> Verdict {
    let (term, me) = (view.term(), &facts.peers[node]);
    let voted = |peer: &PeerId| {
        let voter = facts.node_of(peer);
        voter.is_some_and(|voter| facts.nodes[voter].record.lock().was_durable(term, me))
    };
    match minority(view.conf(), voted) {
        Some((count, part)) => Err(format!(
            "I-1: node {node} leads term {term} with durable votes from only {count} of {part}"
        )),
        None => Ok(()),
    }
}

#[cfg(test)]
mod tests {
    use jraft_core::status::Role;

    use super::super::support::{Fake, World, assert_violates};
    use super::*;

    fn leader(term: u64) -> Fake {
        Fake::new(Role::Leader, term, &[])
    }

    #[test]
    fn allows_leader_whose_voters_changed_term() {
        let mut world = World::new(ElectionSafety::default());
        world.meta(0, 3, Some(0));
        world.meta(2, 3, Some(0));
        world.meta(2, 4, None);
        world.inspect(0, &leader(3)).unwrap();
        world.inspect(0, &leader(3)).unwrap();
        world.meta(1, 4, Some(1));
        world.meta(2, 4, Some(1));
        world.inspect(1, &leader(4)).unwrap();
    }

    #[test]
    fn detects_two_leaders() {
        let mut world = World::new(ElectionSafety::default());
        world.meta(0, 3, Some(0));
        world.meta(2, 3, Some(0));
        world.inspect(0, &leader(3)).unwrap();
        assert_violates(&world.inspect(1, &leader(3)), "I-1");
    }

    #[test]
    fn detects_leader_without_quorum() {
        let mut world = World::new(ElectionSafety::default());
        world.meta(0, 3, Some(0));
        world.meta(2, 3, Some(1));
        assert_violates(&world.inspect(0, &leader(3)), "I-1");
    }
}
