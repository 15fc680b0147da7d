//! The voter's side of invariant `leader_stickiness`: a node must not grant a pre-vote while it is
//! the leader, has recent leader contact, or has a higher term than the candidate.
//!
//! A node may send its response some time after it decided to grant the pre-vote. A grant is
//! therefore a violation only if one of these conditions held from the arrival of the request until
//! the response.

use jraft_core::{PeerId, Term};
use jraft_spi::message::{RaftRequest, RaftResponse, RequestVoteRequest};

use super::facts::Facts;
use super::fresh_leader::has_recent_contact;
use super::{Check, Observation, Verdict};

/// A pending pre-vote request, and the node's state when it arrived.
struct PendingPreVote {
    received_at: u64,
    candidate: PeerId,
    term: Term,
    is_leader: bool,
    /// The arrival time of the latest request that the node accepted from the leader of `term`.
    /// `None` if the node knew no leader.
    leader_contact: Option<u64>,
}

/// What the check has observed of a node since it last started.
#[derive(Default)]
struct NodeHistory {
    pending: Vec<PendingPreVote>,
    /// The latest AppendEntries request that the node accepted.
    leader_contact: Option<Contact>,
}

#[derive(Clone, Copy)]
struct Contact {
    received_at: u64,
    term: Term,
}

/// Checks the conditions for granting a pre-vote (`leader_stickiness`).
pub struct PreVotes {
    nodes: Vec<NodeHistory>,
}

/// Maximum pending requests per node. Some never get a response, so the oldest is evicted.
const MAX_PENDING: usize = 64;

impl PreVotes {
    /// Creates the check for `nodes` nodes.
    pub fn new(nodes: usize) -> Self {
        Self { nodes: (0..nodes).map(|_| NodeHistory::default()).collect() }
    }

    fn record_request(&mut self, node: usize, request: &RequestVoteRequest, facts: &Facts) {
        let history = &mut self.nodes[node];
        let voter = &facts.nodes[node];
        if history.pending.len() == MAX_PENDING {
            history.pending.remove(0);
        }
        let current_contact = history
            .leader_contact
            .filter(|contact| contact.term == voter.term && voter.leader.is_some());
        history.pending.push(PendingPreVote {
            received_at: facts.now,
            candidate: request.server.clone(),
            term: voter.term,
            is_leader: voter.role.is_leader_like(),
            leader_contact: current_contact.map(|contact| contact.received_at),
        });
    }

    fn take_pending(
        &mut self,
        node: usize,
        candidate: &PeerId,
        received_at: u64,
    ) -> Option<PendingPreVote> {
        let pending = &mut self.nodes[node].pending;
        let position = pending.iter().position(|pre_vote| {
            pre_vote.received_at == received_at && pre_vote.candidate == *candidate
        })?;
        Some(pending.remove(position))
    }
}

fn check_grant(
    node: usize,
    request: &RequestVoteRequest,
    pending: &PendingPreVote,
    facts: &Facts,
) -> Verdict {
    let voter = &facts.nodes[node];
    let candidate = &request.server;
    let violation = |reason: &str| {
        Err(format!("leader_stickiness: node {node} granted {candidate} a pre-vote but {reason}"))
    };
    if request.term < pending.term {
        return violation(&format!("is in term {}, not {}", pending.term, request.term));
    }
    if voter.term != pending.term {
        return Ok(());
    }
    if pending.is_leader && voter.role.is_leader_like() {
        return violation(&format!("leads term {}", voter.term));
    }
    match pending.leader_contact {
        Some(contact) if voter.leader.is_some() && has_recent_contact(node, contact, facts) => {
            let micros = (facts.now - contact) / 1000;
            violation(&format!("had leader contact {micros} us ago"))
        }
        _ => Ok(()),
    }
}

impl Check for PreVotes {
    fn observe(&mut self, observation: &Observation<'_>, facts: &Facts) -> Verdict {
        match observation {
            Observation::Started { node } => self.nodes[*node] = NodeHistory::default(),
            Observation::Receives { node, request: RaftRequest::RequestVote(request) }
                if request.pre_vote =>
            {
                self.record_request(*node, request, facts);
            }
            Observation::Responds {
                node,
                received_at,
                response: RaftResponse::AppendEntries(response),
                ..
            } if response.success => {
                let latest = &mut self.nodes[*node].leader_contact;
                let is_newer = latest.is_none_or(|contact| {
                    contact.term != response.term || contact.received_at < *received_at
                });
                if is_newer {
                    *latest = Some(Contact { received_at: *received_at, term: response.term });
                }
            }
            Observation::Responds {
                node,
                request: RaftRequest::RequestVote(request),
                received_at,
                response: RaftResponse::RequestVote(response),
            } if request.pre_vote => {
                let pending = self.take_pending(*node, &request.server, *received_at);
                if let Some(pending) = pending
                    && response.granted
                {
                    return check_grant(*node, request, &pending, facts);
                }
            }
            _ => {}
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use jraft_core::status::Role;

    use super::super::support::{
        FakeNode, World, append, append_response, assert_violates, peer, vote, vote_response,
    };
    use super::*;

    /// Returns a group in which node 0 follows node 1 in term 3 and received a heartbeat 100 ms
    /// ago.
    fn world() -> World<PreVotes> {
        let mut world = World::new(PreVotes::new(3));
        let heartbeat = append(/* leader */ 1, /* term */ 3, /* prev */ (0, 0), &[]);
        world.advance_ms(5_000);
        let follower = FakeNode { leader: Some(peer(1)), ..FakeNode::new(Role::Follower, 3, &[]) };
        // `inspect` shows the node's current state to the check.
        world.inspect(0, &follower).unwrap();
        world.receives(0, &heartbeat).unwrap();
        world.responds(0, &heartbeat, &append_response(/* term */ 3)).unwrap();
        world.advance_ms(100);
        world
    }

    /// Returns a pre-vote request from node 2, whose log is empty.
    fn pre_vote_request(term: u64) -> RaftRequest {
        vote(/* candidate */ 2, term, /* last */ (0, 0), /* pre_vote */ true)
    }

    fn grant_pre_vote(world: &mut World<PreVotes>, candidate_term: u64) -> Verdict {
        let request = pre_vote_request(candidate_term);
        world.receives(0, &request).unwrap();
        world.responds(0, &request, &vote_response(3, /* granted */ true))
    }

    #[test]
    fn allows_grant_without_live_leader() {
        let mut timed_out = world();
        timed_out.advance_ms(650);
        grant_pre_vote(&mut timed_out, 4).unwrap();
        let mut rejecting = world();
        let request = pre_vote_request(4);
        rejecting.receives(0, &request).unwrap();
        rejecting.responds(0, &request, &vote_response(3, /* granted */ false)).unwrap();
        let mut leaderless = world();
        leaderless.inspect(0, &FakeNode::new(Role::Follower, 3, &[])).unwrap();
        grant_pre_vote(&mut leaderless, 4).unwrap();
        let mut after_clock_jump = world();
        after_clock_jump.observe(&Observation::ClockJumps { node: 0 }).unwrap();
        grant_pre_vote(&mut after_clock_jump, 4).unwrap();
    }

    #[test]
    fn allows_delayed_response() {
        let mut world = world();
        let request = pre_vote_request(4);
        world.receives(0, &request).unwrap();
        world.inspect(0, &FakeNode::new(Role::Leader, 4, &[])).unwrap();
        world.responds(0, &request, &vote_response(4, /* granted */ true)).unwrap();
    }

    #[test]
    fn detects_grant_despite_live_leader() {
        assert_violates(&grant_pre_vote(&mut world(), 4), "leader_stickiness");
        let mut leader = world();
        leader.advance_ms(2_000);
        leader.inspect(0, &FakeNode::new(Role::Leader, 4, &[])).unwrap();
        assert_violates(&grant_pre_vote(&mut leader, 5), "leader_stickiness");
    }

    #[test]
    fn detects_grant_for_older_term() {
        let mut world = world();
        world.advance_ms(2_000);
        assert_violates(&grant_pre_vote(&mut world, 2), "leader_stickiness");
    }
}
