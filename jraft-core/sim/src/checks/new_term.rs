//! I-35: a node that asks for votes or leads has raised its term since it started.
//!
//! A node that votes for itself and dies before its entries are on the disk may have led that term already. If it stood in
//! the same term again, it could write other entries with the same index and term.

use jraft_core::rpc::message::RaftRequest;
use jraft_core::status::Role;
use jraft_core::storage::Term;

use super::facts::Facts;
use super::{Check, Seen, Verdict};

/// See the [module](self).
pub struct NewTerm;

fn is_new(node: usize, term: Term, does: &str, facts: &Facts) -> Verdict {
    let found = facts.nodes[node].record.lock().found_term();
    if term > found {
        return Ok(());
    }
    Err(format!("I-35: node {node} {does} in term {term}, and started with term {found}"))
}

impl Check for NewTerm {
    fn see(&mut self, seen: &Seen<'_>, facts: &Facts) -> Verdict {
        match seen {
            Seen::Looked { node, inside }
                if inside.role() == Role::Candidate || inside.role().is_leader_like() =>
            {
                is_new(*node, inside.term(), &format!("is {}", inside.role()), facts)
            }
            Seen::Sends { node, request: RaftRequest::RequestVote(request) }
                if !request.pre_vote =>
            {
                is_new(*node, request.term, "asks for votes", facts)
            }
            _ => Ok(()),
        }
    }
}

#[cfg(test)]
mod tests {
    use jraft_core::storage::RaftMeta;

    use super::super::support::{Fake, World, assert_breaks, peer, vote};
    use super::*;

    /// Node 0 has started, and found on its disk that it voted for itself in term 3.
    fn started() -> World<NewTerm> {
        let mut world = World::new(NewTerm);
        world.meta(0, 3, Some(0));
        world.start(0).unwrap();
        let meta = RaftMeta::new(Term(3), Some(peer(0)));
        world.facts.nodes[0].record.lock().meta_loaded(Some(&meta), 2);
        world
    }

    #[test]
    fn a_node_stands_in_a_term_of_its_own() {
        let mut world = started();
        world.look(0, &Fake::new(Role::Follower, 3, &[])).unwrap();
        world.sends(0, &vote(0, 4, (0, 0), true)).unwrap();
        world.look(0, &Fake::new(Role::Candidate, 4, &[])).unwrap();
        world.sends(0, &vote(0, 4, (0, 0), false)).unwrap();
        world.look(0, &Fake::new(Role::Leader, 4, &[])).unwrap();
    }

    #[test]
    fn a_node_that_stands_or_leads_in_the_term_it_started_with_is_found() {
        for role in [Role::Candidate, Role::Leader] {
            assert_breaks(&started().look(0, &Fake::new(role, 3, &[])), "I-35");
        }
        assert_breaks(&started().sends(0, &vote(0, 3, (0, 0), false)), "I-35");
    }
}
