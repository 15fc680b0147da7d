//! Checks invariants `single_vote` and `durable_vote`: an incarnation votes for at most one
//! candidate per term, even across restarts, and sends a vote only after it is durable.

use std::collections::BTreeMap;

use jraft_core::sim::NodeView;
use jraft_core::status::Role;
use jraft_core::{PeerId, Term};
use jraft_spi::message::{RaftRequest, RaftResponse, RequestVoteRequest};

use super::facts::Facts;
use super::{Check, Observation, Verdict};

/// Checks that a node casts at most one vote per term (`single_vote`), and persists it first
/// (`durable_vote`).
#[derive(Default)]
pub struct Votes {
    /// Maps a node, its incarnation and a term to the candidate that it voted for.
    candidates: BTreeMap<(usize, u64, Term), PeerId>,
}

/// Checks that a vote is not changed or cleared within a term, and that a restarted node recovers
/// the vote that it persisted.
fn check_vote_unchanged(node: usize, view: &dyn NodeView, facts: &Facts) -> Verdict {
    // `view` is the node's current state; `previous` is the state that was last observed.
    let previous = &facts.nodes[node];
    let current_vote = view.voted_for();
    if previous.role != Role::Uninitialized && previous.voted_for.as_ref() == current_vote {
        return Ok(());
    }
    let durable = previous.durability.lock().durable_meta();
    let known_votes =
        [(previous.term, previous.voted_for.as_ref()), (durable.term, durable.voted_for.as_ref())];
    for (_, vote) in known_votes.into_iter().filter(|(term, _)| *term == view.term()) {
        if vote.is_some() && vote != current_vote {
            let term = view.term();
            let name =
                |vote: Option<&PeerId>| vote.map_or_else(|| "none".to_owned(), PeerId::to_string);
            let old = name(vote);
            let new = name(current_vote);
            return Err(format!(
                "single_vote: node {node} changed its vote in term {term} from {old} to {new}"
            ));
        }
    }
    Ok(())
}

impl Votes {
    /// Records a vote of `node` for the candidate, `request.server`. Fails if the vote is not
    /// durable, or if the node has voted for another candidate in that term. Sending a vote request
    /// counts as a vote for the sender.
    fn record_vote(&mut self, node: usize, request: &RequestVoteRequest, facts: &Facts) -> Verdict {
        let term = request.term;
        let candidate = &request.server;
        let mut durability = facts.nodes[node].durability.lock();
        if !durability.was_vote_durable(term, candidate) {
            let durable = durability.durable_meta();
            return Err(format!(
                "durable_vote: node {node} voted for {candidate} in term {term}, but its durable \
                 state is {durable:?}"
            ));
        }
        let key = (node, durability.incarnation(), term);
        match self.candidates.get(&key) {
            Some(first_vote) if first_vote != candidate => Err(format!(
                "single_vote: node {node} voted for both {first_vote} and {candidate} in term \
                 {term}"
            )),
            Some(_) => Ok(()),
            None => {
                self.candidates.insert(key, candidate.clone());
                Ok(())
            }
        }
    }
}

/// Checks that a vote is granted in the term of the request, and that a candidate or leader of that
/// term votes for no other node. `term` is the term in the response.
fn check_grant(node: usize, request: &RequestVoteRequest, term: Term, facts: &Facts) -> Verdict {
    let voter = &facts.nodes[node];
    if term != request.term {
        return Err(format!(
            "single_vote: node {node} in term {term} granted a vote for term {}",
            request.term
        ));
    }
    let is_candidate_or_leader = voter.role == Role::Candidate || voter.role.is_leader_like();
    // `request.server` is the candidate.
    if is_candidate_or_leader && voter.term == term && request.server != facts.peers[node] {
        let role = voter.role;
        let other = &request.server;
        return Err(format!("single_vote: node {node}, {role} of term {term}, voted for {other}"));
    }
    Ok(())
}

impl Check for Votes {
    fn observe(&mut self, observation: &Observation<'_>, facts: &Facts) -> Verdict {
        match observation {
            Observation::Inspected { node, view } => check_vote_unchanged(*node, *view, facts),
            Observation::Sends { node, request: RaftRequest::RequestVote(request) }
                if !request.pre_vote =>
            {
                if request.server != facts.peers[*node] {
                    let other = &request.server;
                    return Err(format!(
                        "single_vote: node {node} requested votes on behalf of {other}"
                    ));
                }
                self.record_vote(*node, request, facts)
            }
            Observation::Responds {
                node,
                request: RaftRequest::RequestVote(request),
                response: RaftResponse::RequestVote(response),
                ..
            } if response.granted && !request.pre_vote => {
                check_grant(*node, request, response.term, facts)?;
                self.record_vote(*node, request, facts)
            }
            _ => Ok(()),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::super::support::{FakeNode, World, assert_violates, peer, vote, vote_response};
    use super::*;

    const GRANTED: bool = true;
    /// The last index and term of an empty log.
    const EMPTY_LOG: (u64, u64) = (0, 0);

    fn vote_request(candidate: usize, term: u64) -> RaftRequest {
        let pre_vote = false;
        vote(candidate, term, EMPTY_LOG, pre_vote)
    }

    fn pre_vote_request(candidate: usize, term: u64) -> RaftRequest {
        let pre_vote = true;
        vote(candidate, term, EMPTY_LOG, pre_vote)
    }

    /// Makes node 0 persist `term` and its vote for `candidate`.
    fn persist_vote(world: &World<Votes>, candidate: usize, term: u64) {
        world.persist_meta(0, term, Some(candidate));
    }

    /// Makes node 0 grant its vote to `candidate` in `term`.
    fn grant_vote(world: &mut World<Votes>, candidate: usize, term: u64) -> Verdict {
        world.responds(0, &vote_request(candidate, term), &vote_response(term, GRANTED))
    }

    #[test]
    fn allows_repeated_and_delayed_votes() {
        let mut world = World::new(Votes::default());
        persist_vote(&world, 1, 3);
        grant_vote(&mut world, 1, 3).unwrap();
        world.start(0).unwrap();
        grant_vote(&mut world, 1, 3).unwrap();
        persist_vote(&world, 0, 4);
        grant_vote(&mut world, 1, 3).unwrap();
        world.sends(0, &vote_request(0, 4)).unwrap();
        world.sends(0, &pre_vote_request(0, 5)).unwrap();
        world.responds(0, &pre_vote_request(2, 9), &vote_response(4, GRANTED)).unwrap();
    }

    #[test]
    fn detects_non_durable_vote() {
        let mut world = World::new(Votes::default());
        assert_violates(&grant_vote(&mut world, 1, 3), "durable_vote");
        persist_vote(&world, 2, 3);
        assert_violates(&grant_vote(&mut world, 1, 3), "durable_vote");
        // From now on, no write of node 0 becomes durable.
        world.disks[0].make_durable_below(0);
        persist_vote(&world, 0, 4);
        assert_violates(&world.sends(0, &vote_request(0, 4)), "durable_vote");
    }

    #[test]
    fn detects_two_votes_in_one_term() {
        let mut world = World::new(Votes::default());
        persist_vote(&world, 1, 3);
        grant_vote(&mut world, 1, 3).unwrap();
        world.start(0).unwrap();
        persist_vote(&world, 2, 3);
        assert_violates(&grant_vote(&mut world, 2, 3), "single_vote");
    }

    #[test]
    fn detects_lost_or_changed_vote() {
        let follower = |term, vote: Option<usize>| FakeNode {
            vote: vote.map(peer),
            ..FakeNode::new(Role::Follower, term, &[])
        };
        let mut world = World::new(Votes::default());
        world.inspect(0, &follower(3, None)).unwrap();
        world.inspect(0, &follower(3, Some(1))).unwrap();
        assert_violates(&world.inspect(0, &follower(3, Some(2))), "single_vote");
        assert_violates(&world.inspect(0, &follower(3, None)), "single_vote");
        world.inspect(0, &follower(4, None)).unwrap();
        persist_vote(&world, 2, 4);
        world.start(0).unwrap();
        assert_violates(&world.inspect(0, &follower(4, None)), "single_vote");
        world.inspect(0, &follower(4, Some(2))).unwrap();
    }

    #[test]
    fn detects_grant_by_candidate_and_term_mismatch() {
        let mut world = World::new(Votes::default());
        persist_vote(&world, 1, 3);
        let candidate = FakeNode { vote: Some(peer(1)), ..FakeNode::new(Role::Candidate, 3, &[]) };
        world.inspect(0, &candidate).unwrap();
        assert_violates(&grant_vote(&mut world, 1, 3), "single_vote");
        let request = vote_request(1, 3);
        assert_violates(&world.responds(0, &request, &vote_response(4, GRANTED)), "single_vote");
        assert_violates(&world.sends(0, &request), "single_vote");
    }

    #[test]
    fn only_new_incarnation_may_vote_again() {
        let mut world = World::new(Votes::default());
        persist_vote(&world, 1, 3);
        grant_vote(&mut world, 1, 3).unwrap();
        world.observe(&Observation::Corrupted { node: 0 }).unwrap();
        persist_vote(&world, 2, 3);
        assert_violates(&grant_vote(&mut world, 2, 3), "single_vote");
        world.replace_directory(0, /* incarnation */ 7);
        assert_violates(&grant_vote(&mut world, 2, 3), "durable_vote");
        persist_vote(&world, 2, 3);
        grant_vote(&mut world, 2, 3).unwrap();
    }
}
