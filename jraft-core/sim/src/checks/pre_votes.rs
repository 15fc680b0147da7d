//! The voter's side of invariant I-32: a node does not grant a pre-vote if it is the leader, has
//! recent leader contact, or has a higher term than the candidate.
//!
//! A node may send its response some time after it decided to grant the pre-vote. A grant is
//! therefore a violation only if one of these conditions held from the arrival of the request until
//! the response.

use jraft_core::PeerId;
use jraft_core::rpc::message::{RaftRequest, RaftResponse, RequestVoteRequest};
use jraft_core::storage::Term;

use super::facts::Facts;
use super::fresh_leader::has_recent_contact;
use super::{Check, Observation, Verdict};

/// A pending pre-vote request, and the node's state when it arrived.
struct PendingPreVote {
    at: u64,
    server: PeerId,
    term: Term,
    is_leader: bool,
    /// The arrival time of the latest request that the node accepted from the leader of `term`.
    /// `None` if the node knew no leader.
    contact: Option<u64>,
}

/// What the check has observed of a node since it last started.
#[derive(Default)]
struct Process {
    pending: Vec<PendingPreVote>,
    /// The arrival time and term of the latest AppendEntries request that the node accepted.
    contact: Option<(u64, Term)>,
}

/// Checks the conditions for granting a pre-vote (I-32).
pub struct PreVotes(Vec<Process>);

/// Maximum pending requests per node. Some never get a response, so the oldest is evicted.
const MAX_PENDING: usize = 64;

impl PreVotes {
    /// Creates the check for `nodes` nodes.
    pub fn new(nodes: usize) -> Self {
        Self((0..nodes).map(|_| Process::default()).collect())
    }

    fn record_request(&mut self, node: usize, request: &RequestVoteRequest, facts: &Facts) {
        let (process, voter) = (&mut self.0[node], &facts.nodes[node]);
        if process.pending.len() == MAX_PENDING {
            process.pending.remove(0);
        }
        let current_contact =
            process.contact.filter(|(_, term)| *term == voter.term && voter.leader.is_some());
        process.pending.push(PendingPreVote {
            at: facts.now,
            server: request.server.clone(),
            term: voter.term,
            is_leader: voter.role.is_leader_like(),
            contact: current_contact.map(|(at, _)| at),
        });
    }

    fn take_pending(
        &mut self,
        node: usize,
        server: &PeerId,
        received_at: u64,
    ) -> Option<PendingPreVote> {
        let pending = &mut self.0[node].pending;
        let position = pending
            .iter()
            .position(|pre_vote| pre_vote.at == received_at && pre_vote.server == *server)?;
        Some(pending.remove(position))
    }
}

fn check_grant(
    node: usize,
    request: &RequestVoteRequest,
    pending: &PendingPreVote,
    facts: &Facts,
) -> Verdict {
    let (voter, server) = (&facts.nodes[node], &request.server);
    let violation =
        |reason: &str| Err(format!("I-32: node {node} granted {server} a pre-vote but {reason}"));
    if request.term < pending.term {
        return violation(&format!("is in term {}, not {}", pending.term, request.term));
    }
    if voter.term != pending.term {
        return Ok(());
    }
    if pending.is_leader && voter.role.is_leader_like() {
        return violation(&format!("leads term {}", voter.term));
    }
    match pending.contact {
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
            Observation::Started { node, .. } => self.0[*node] = Process::default(),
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
                let contact = &mut self.0[*node].contact;
                let previous_contact =
                    contact.filter(|(_, term)| *term == response.term).map(|(at, _)| at);
                *contact =
                    Some((previous_contact.unwrap_or_default().max(*received_at), response.term));
            }
            Observation::Responds {
                node,
                request: RaftRequest::RequestVote(request),
                received_at,
                response: RaftResponse::RequestVote(response),
            } if request.pre_vote => {
                let pending = self.take_pending(*node, &request.server, *received_at);
                return match pending.filter(|_| response.granted) {
                    Some(pending) => check_grant(*node, request, &pending, facts),
                    None => Ok(()),
                };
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
        let heartbeat = append(1, 3, (0, 0), &[]);
        world.wait(5_000);
        let follower = FakeNode { leader: Some(peer(1)), ..FakeNode::new(Role::Follower, 3, &[]) };
        world.inspect(0, &follower).unwrap();
        world.receives(0, &heartbeat).unwrap();
        world.responds(0, &heartbeat, &append_response(3)).unwrap();
        world.wait(100);
        world
    }

    fn grant_pre_vote(world: &mut World<PreVotes>, term: u64) -> Verdict {
        let request = vote(2, term, (0, 0), true);
        world.receives(0, &request).unwrap();
        world.responds(0, &request, &vote_response(3, true))
    }

    #[test]
    fn allows_grant_without_live_leader() {
        let mut timed_out = world();
        timed_out.wait(650);
        grant_pre_vote(&mut timed_out, 4).unwrap();
        let mut rejecting = world();
        let request = vote(2, 4, (0, 0), true);
        rejecting.receives(0, &request).unwrap();
        rejecting.responds(0, &request, &vote_response(3, false)).unwrap();
        let mut leaderless = world();
        leaderless.inspect(0, &FakeNode::new(Role::Follower, 3, &[])).unwrap();
        grant_pre_vote(&mut leaderless, 4).unwrap();
        let mut jumped = world();
        jumped.observe(&Observation::ClockJumps { node: 0 }).unwrap();
        grant_pre_vote(&mut jumped, 4).unwrap();
    }

    #[test]
    fn allows_delayed_response() {
        let mut world = world();
        let request = vote(2, 4, (0, 0), true);
        world.receives(0, &request).unwrap();
        world.inspect(0, &FakeNode::new(Role::Leader, 4, &[])).unwrap();
        world.responds(0, &request, &vote_response(4, true)).unwrap();
    }

    #[test]
    fn detects_grant_despite_live_leader() {
        assert_violates(&grant_pre_vote(&mut world(), 4), "I-32");
        let mut leader = world();
        leader.wait(2_000);
        leader.inspect(0, &FakeNode::new(Role::Leader, 4, &[])).unwrap();
        assert_violates(&grant_pre_vote(&mut leader, 5), "I-32");
    }

    #[test]
    fn detects_grant_for_older_term() {
        let mut world = world();
        world.wait(2_000);
        assert_violates(&grant_pre_vote(&mut world, 2), "I-32");
    }
}
