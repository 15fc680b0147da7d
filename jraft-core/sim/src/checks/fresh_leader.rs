//! Invariant `leader_stickiness`: a node with recent leader contact does not campaign, unless the
//! leader transfers leadership or the leader's host refuses connections.
//!
//! A vote counts like leader contact: the voter must leave its candidate the time to win.
//!
//! The check measures the simulator's global time, but a node's own clock may run up to 1.3 times
//! as fast. A node may therefore campaign once three quarters of an election timeout have passed in
//! global time. The check is skipped if the node's clock has jumped since the contact.

use jraft_core::status::Role;
use jraft_spi::Term;
use jraft_spi::message::{RaftRequest, RaftResponse};

use super::facts::Facts;
use super::{Check, Observation, Verdict};

/// What the check has observed about a node since the node last started. Times are in nanoseconds.
#[derive(Clone, Copy, Default)]
struct ContactHistory {
    /// When the latest accepted request from a leader arrived.
    contact: Option<u64>,
    /// The node's last vote for another node.
    vote: Option<Vote>,
    /// When a TimeoutNow or a refused connection last allowed the node to campaign early.
    early_campaign_allowed_at: Option<u64>,
}

#[derive(Clone, Copy)]
struct Vote {
    at: u64,
    term: Term,
}

/// Checks that a node with recent leader contact does not campaign (`leader_stickiness`).
pub struct FreshLeader {
    nodes: Vec<ContactHistory>,
}

impl FreshLeader {
    /// Creates the check for `nodes` nodes.
    pub fn new(nodes: usize) -> Self {
        Self { nodes: vec![ContactHistory::default(); nodes] }
    }

    fn check_campaign(&self, node: usize, kind: &str, term: Term, facts: &Facts) -> Verdict {
        let ContactHistory { contact, vote, early_campaign_allowed_at } = self.nodes[node];
        // A request may be older than the vote if it is for its term, or is sent in the same step.
        if let Some(vote) = vote
            && term > vote.term
            && vote.at < facts.now
            && early_campaign_allowed_at.is_none_or(|allowed_at| allowed_at < vote.at)
            && has_recent_contact(node, vote.at, facts)
        {
            let micros = (facts.now - vote.at) / 1000;
            return Err(format!(
                "leader_stickiness: node {node} sent a {kind} only {micros} us after its vote"
            ));
        }

        let timeout = facts.options.election_timeout_ms * 1_000_000;
        let may_campaign_early =
            early_campaign_allowed_at.is_some_and(|at| facts.now - at < 2 * timeout);
        let Some(contact) = contact else { return Ok(()) };
        if may_campaign_early || !has_recent_contact(node, contact, facts) {
            return Ok(());
        }
        let micros = (facts.now - contact) / 1000;
        Err(format!(
            "leader_stickiness: node {node} sent a {kind} only {micros} us after leader contact"
        ))
    }
}

/// Returns whether the leader contact at time `contact` is so recent that `node` must still
/// consider the leader alive.
pub fn has_recent_contact(node: usize, contact: u64, facts: &Facts) -> bool {
    let timeout = facts.options.election_timeout_ms * 1_000_000;
    facts.now - contact < timeout / 4 * 3 && facts.nodes[node].clock_jumped_at < Some(contact)
}

impl Check for FreshLeader {
    fn observe(&mut self, observation: &Observation<'_>, facts: &Facts) -> Verdict {
        match observation {
            Observation::Started { node } => self.nodes[*node] = ContactHistory::default(),
            Observation::Receives { node, request: RaftRequest::TimeoutNow(_) } => {
                self.nodes[*node].early_campaign_allowed_at = Some(facts.now);
            }
            Observation::Inspected { node, view } => {
                let before = &facts.nodes[*node];
                let is_new =
                    (before.term, before.voted_for.as_ref()) != (view.term(), view.voted_for());
                let is_for_other = view.voted_for().is_some_and(|peer| *peer != facts.peers[*node]);
                if is_new && is_for_other && before.role != Role::Uninitialized {
                    self.nodes[*node].vote = Some(Vote { at: facts.now, term: view.term() });
                }
            }
            Observation::ConnectionRefused { node } => {
                self.nodes[*node].early_campaign_allowed_at = Some(facts.now)
            }
            Observation::Responds {
                node,
                received_at,
                response: RaftResponse::AppendEntries(response),
                ..
            } if response.success => {
                let contact = &mut self.nodes[*node].contact;
                *contact = Some(*received_at).max(*contact);
            }
            Observation::Sends { node, request: request @ RaftRequest::RequestVote(vote) } => {
                return self.check_campaign(*node, request.name(), vote.term, facts);
            }
            _ => {}
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::super::support::{
        FakeNode, World, append, append_response, assert_violates, peer, timeout_now, vote,
    };
    use super::*;

    #[test]
    fn detects_campaign_soon_after_vote() {
        let mut world = World::new(FreshLeader::new(3));
        let follower = FakeNode::new(Role::Follower, 2, &[]);
        world.inspect(0, &follower).unwrap();
        world.advance_ms(1);
        world.inspect(0, &FakeNode { vote: Some(peer(1)), ..follower }).unwrap();
        let pre_vote = vote(0, 3, (0, 0), /* pre_vote */ true);
        world.advance_ms(749);
        assert_violates(&world.sends(0, &pre_vote), "leader_stickiness");
        world.advance_ms(1);
        world.sends(0, &pre_vote).unwrap();
    }

    /// Returns a group in which node 0 received a heartbeat from node 1, the leader of term 3,
    /// 100 ms ago, and has just responded. With an election timeout of 1000 ms, the check allows
    /// node 0 to campaign after another 650 ms.
    fn world() -> World<FreshLeader> {
        // The arguments of `append` are the leader, its term, the previous entry's index and term,
        // and the terms of the new entries.
        let (mut world, heartbeat) = (World::new(FreshLeader::new(3)), append(1, 3, (0, 0), &[]));
        world.advance_ms(5_000);
        world.receives(0, &heartbeat).unwrap();
        world.advance_ms(100);
        world.responds(0, &heartbeat, &append_response(3)).unwrap();
        world
    }

    #[test]
    fn allows_campaign_after_election_timeout_or_timeout_now() {
        let mut timed_out = world();
        timed_out.advance_ms(650);
        // The arguments of `vote` are the candidate, its term, and its last index and term.
        timed_out.sends(0, &vote(0, 4, (0, 0), /* pre_vote */ true)).unwrap();
        let mut transferred = world();
        transferred.receives(0, &timeout_now(1, 3)).unwrap();
        transferred.sends(0, &vote(0, 4, (0, 0), /* pre_vote */ false)).unwrap();
        let mut other_node = world();
        other_node.sends(2, &vote(2, 4, (0, 0), /* pre_vote */ true)).unwrap();
    }

    #[test]
    fn detects_premature_campaign() {
        for pre_vote in [true, false] {
            let mut world = world();
            world.advance_ms(649);
            let request = vote(0, 4, (0, 0), pre_vote);
            assert_violates(&world.sends(0, &request), "leader_stickiness");
            world.observe(&Observation::ClockJumps { node: 0 }).unwrap();
            world.sends(0, &request).unwrap();
        }
    }
}
