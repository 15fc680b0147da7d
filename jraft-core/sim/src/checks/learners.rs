//! Part of invariant I-20 of `tests/sim/INVARIANTS.md`: a learner never campaigns or leads.
//!
//! The other part, that learners never count toward a quorum, is covered by
//! [`super::election_safety`] and [`super::commit_rule`], because those checks count only voters.

use jraft_core::PeerId;
use jraft_core::rpc::message::RaftRequest;
use jraft_core::status::Role;

use super::facts::Facts;
use super::node_view::NodeView;
use super::{Check, Observation, Verdict};

/// Checks that a learner never campaigns or leads (I-20). The vector records, for each node,
/// whether it was a learner when it was last inspected.
pub struct Learners(Vec<bool>);

impl Learners {
    /// Creates the check for `nodes` nodes.
    pub fn new(nodes: usize) -> Self {
        Self(vec![false; nodes])
    }

    fn inspect(&mut self, node: usize, view: &dyn NodeView, facts: &Facts) -> Verdict {
        self.0[node] = is_learner(&facts.peers[node], view);
        let role = view.role();
        if self.0[node] && (role == Role::Candidate || role.is_leader_like()) {
            return Err(format!("I-20: learner {node} is a {role} in term {}", view.term()));
        }
        Ok(())
    }
}

fn is_learner(peer: &PeerId, view: &dyn NodeView) -> bool {
    let conf = view.conf();
    let member_sets = || [&conf.conf, &conf.old_conf].into_iter();
    member_sets().any(|members| members.learners().contains(peer))
        && !member_sets().any(|members| members.peers().contains(peer))
}

impl Check for Learners {
    fn observe(&mut self, observation: &Observation<'_>, facts: &Facts) -> Verdict {
        match observation {
            Observation::Started { node, .. } => self.0[*node] = false,
            Observation::Inspected { node, view } => return self.inspect(*node, *view, facts),
            Observation::Sends { node, request: request @ RaftRequest::RequestVote(_) }
                if self.0[*node] =>
            {
                return Err(format!("I-20: learner {node} sent a {}", request.name()));
            }
            _ => {}
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use jraft_core::members::{Configuration, ConfigurationEntry};
    use jraft_core::storage::LogId;

    use super::super::support::{FakeNode, World, assert_violates, peer, vote};
    use super::*;

    /// Returns a view in which node 0 is a learner. With `is_old_voter`, node 0 is also a voter in
    /// the old configuration.
    fn learner(role: Role, is_old_voter: bool) -> FakeNode {
        let conf = Configuration::new(vec![peer(1), peer(2)], vec![peer(0)]);
        let old = if is_old_voter { vec![peer(0), peer(1)] } else { Vec::new() };
        let old = Configuration::new(old, Vec::new());
        let conf = ConfigurationEntry::new(LogId::NONE, conf, old);
        FakeNode { conf, ..FakeNode::new(role, 3, &[]) }
    }

    #[test]
    fn allows_voters_to_campaign() {
        let mut world = World::new(Learners::new(3));
        world.inspect(0, &learner(Role::Follower, false)).unwrap();
        world.inspect(1, &learner(Role::Leader, false)).unwrap();
        world.sends(1, &vote(1, 4, (0, 0), true)).unwrap();
        world.inspect(0, &learner(Role::Candidate, true)).unwrap();
        world.sends(0, &vote(0, 4, (0, 0), false)).unwrap();
    }

    #[test]
    fn detects_campaigning_learner() {
        for role in [Role::Candidate, Role::Leader, Role::Transferring] {
            let mut world = World::new(Learners::new(3));
            assert_violates(&world.inspect(0, &learner(role, false)), "I-20");
        }
        let mut world = World::new(Learners::new(3));
        world.inspect(0, &learner(Role::Follower, false)).unwrap();
        assert_violates(&world.sends(0, &vote(0, 4, (0, 0), true)), "I-20");
    }
}
