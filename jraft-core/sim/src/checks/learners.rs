//! Part of invariant `learners`: a learner never campaigns or leads.
//!
//! The other part, that learners never count toward a quorum, is covered by
//! [`super::election_safety`] and [`super::commit_rule`], because those checks count only voters.

use jraft_core::PeerId;
use jraft_core::sim::NodeView;
use jraft_core::status::Role;
use jraft_spi::message::RaftRequest;

use super::facts::Facts;
use super::{Check, Observation, Verdict};

/// Checks that a learner never campaigns or leads (`learners`).
pub struct Learners {
    /// For each node, whether it was a learner when it was last inspected.
    was_learner: Vec<bool>,
}

impl Learners {
    /// Creates the check for `nodes` nodes.
    pub fn new(nodes: usize) -> Self {
        Self { was_learner: vec![false; nodes] }
    }

    fn inspect(&mut self, node: usize, view: &dyn NodeView, facts: &Facts) -> Verdict {
        self.was_learner[node] = is_learner(&facts.peers[node], view);
        let role = view.role();
        if self.was_learner[node] && (role == Role::Candidate || role.is_leader_like()) {
            return Err(format!("learners: learner {node} is a {role} in term {}", view.term()));
        }
        Ok(())
    }
}

/// Returns whether `peer` is a learner in the node's configuration. In a joint configuration, it
/// must not be a voter (listed in `peers()`) in either the new or the old part. A demoted voter
/// still campaigns until it knows that its demotion is committed (Raft thesis 4.2.2).
fn is_learner(peer: &PeerId, view: &dyn NodeView) -> bool {
    let conf = view.conf();
    let member_sets = || [&conf.conf, &conf.old_conf].into_iter();
    conf.id.index <= view.committed()
        && member_sets().any(|members| members.learners().contains(peer))
        && !member_sets().any(|members| members.peers().contains(peer))
}

impl Check for Learners {
    fn observe(&mut self, observation: &Observation<'_>, facts: &Facts) -> Verdict {
        match observation {
            Observation::Started { node } => self.was_learner[*node] = false,
            Observation::Inspected { node, view } => return self.inspect(*node, *view, facts),
            Observation::Sends { node, request: request @ RaftRequest::RequestVote(_) }
                if self.was_learner[*node] =>
            {
                return Err(format!("learners: learner {node} sent a {}", request.name()));
            }
            _ => {}
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use jraft_core::members::ConfigurationEntry;
    use jraft_core::{Configuration, LogId};

    use super::super::support::{FakeNode, World, assert_violates, peer, vote};
    use super::*;

    /// Returns the state of a node with the given role. In its configuration, nodes 1 and 2 are
    /// voters and node 0 is a learner. The configuration is joint if `old_voters` is not empty.
    fn view(role: Role, old_voters: &[usize]) -> FakeNode {
        let conf = Configuration::new(vec![peer(1), peer(2)], vec![peer(0)]);
        let old = old_voters.iter().copied().map(peer).collect();
        let old = Configuration::new(old, Vec::new());
        let conf = ConfigurationEntry::new(LogId::NONE, conf, old);
        FakeNode { conf, ..FakeNode::new(role, /* term */ 3, /* log */ &[]) }
    }

    fn vote_request(candidate: usize) -> RaftRequest {
        vote(candidate, /* term */ 4, /* last entry */ (0, 0), /* pre_vote */ false)
    }

    fn pre_vote_request(candidate: usize) -> RaftRequest {
        vote(candidate, /* term */ 4, /* last entry */ (0, 0), /* pre_vote */ true)
    }

    #[test]
    fn allows_voters_to_campaign() {
        let mut world = World::new(Learners::new(3));
        world.inspect(0, &view(Role::Follower, &[])).unwrap();
        world.inspect(1, &view(Role::Leader, &[])).unwrap();
        world.sends(1, &pre_vote_request(1)).unwrap();
        // Node 0 may campaign while it is still a voter in the old configuration.
        world.inspect(0, &view(Role::Candidate, &[0, 1])).unwrap();
        world.sends(0, &vote_request(0)).unwrap();
    }

    #[test]
    fn detects_campaigning_learner() {
        for role in [Role::Candidate, Role::Leader, Role::Transferring] {
            let mut world = World::new(Learners::new(3));
            assert_violates(&world.inspect(0, &view(role, &[])), "learners");
        }
        let mut world = World::new(Learners::new(3));
        world.inspect(0, &view(Role::Follower, &[])).unwrap();
        assert_violates(&world.sends(0, &pre_vote_request(0)), "learners");
    }
}
