//! Checks invariant `new_term`: a node that campaigns or leads has incremented its term since it
//! started.
//!
//! A node that restarts with a vote for itself may have been the leader of that term, and may have
//! sent entries that it lost in the crash. If it were elected in the same term again, it could
//! create different entries with the same index and term.

use jraft_core::Term;
use jraft_core::status::Role;
use jraft_spi::message::RaftRequest;

use super::facts::Facts;
use super::{Check, Observation, Verdict};

/// Checks that a candidate or leader has incremented its term since it started (`new_term`).
pub struct NewTerm;

fn check_term_is_new(node: usize, term: Term, action: &str, facts: &Facts) -> Verdict {
    let recovered_term = facts.nodes[node].durability.lock().recovered_term();
    if term > recovered_term {
        return Ok(());
    }
    Err(format!(
        "new_term: node {node} {action} in term {term}, but started in term {recovered_term}"
    ))
}

impl Check for NewTerm {
    fn observe(&mut self, observation: &Observation<'_>, facts: &Facts) -> Verdict {
        match observation {
            // `is_leader_like` also covers a leader that is transferring leadership.
            Observation::Inspected { node, view }
                if view.role() == Role::Candidate || view.role().is_leader_like() =>
            {
                check_term_is_new(*node, view.term(), &format!("is {}", view.role()), facts)
            }
            Observation::Sends { node, request: RaftRequest::RequestVote(request) }
                if !request.pre_vote =>
            {
                check_term_is_new(*node, request.term, "requests votes", facts)
            }
            _ => Ok(()),
        }
    }
}

#[cfg(test)]
mod tests {
    use jraft_core::storage::RaftMeta;

    use super::super::support::{FakeNode, World, assert_violates, peer, vote};
    use super::*;

    /// Returns a group in which node 0 has restarted and recovered its vote for itself in term 3.
    fn restarted_world() -> World<NewTerm> {
        let mut world = World::new(NewTerm);
        world.persist_meta(0, /* term */ 3, /* voted for */ Some(0));
        world.start(0).unwrap();
        let meta = RaftMeta::new(Term(3), Some(peer(0)));
        let disk_op_number = 2;
        world.facts.nodes[0].durability.lock().on_meta_loaded(Some(&meta), false, disk_op_number);
        world
    }

    #[test]
    fn allows_campaign_in_new_term() {
        let mut world = restarted_world();
        // `FakeNode::new` takes the role, the term and the log. `vote` builds a RequestVote from
        // the candidate, the term, and the index and term of the candidate's last entry.
        world.inspect(0, &FakeNode::new(Role::Follower, 3, &[])).unwrap();
        world.sends(0, &vote(0, 4, (0, 0), /* pre_vote */ true)).unwrap();
        world.inspect(0, &FakeNode::new(Role::Candidate, 4, &[])).unwrap();
        world.sends(0, &vote(0, 4, (0, 0), /* pre_vote */ false)).unwrap();
        world.inspect(0, &FakeNode::new(Role::Leader, 4, &[])).unwrap();
    }

    #[test]
    fn detects_campaign_in_recovered_term() {
        for role in [Role::Candidate, Role::Leader] {
            assert_violates(
                &restarted_world().inspect(0, &FakeNode::new(role, 3, &[])),
                "new_term",
            );
        }
        let request = vote(0, 3, (0, 0), /* pre_vote */ false);
        assert_violates(&restarted_world().sends(0, &request), "new_term");
    }
}
