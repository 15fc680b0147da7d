//! I-37: a leader asks a member to take over when that has every entry on its disk, and all of them are committed.
//!
//! Otherwise the member might not be elected, or clients would never hear what became of their operations. A leader that steps down
//! anyway asks without that.

use jraft_core::rpc::message::RaftRequest;
use jraft_core::status::Role;

use super::facts::Facts;
use super::{Check, Seen, Verdict};

/// See the [module](self).
pub struct HandOver;

impl Check for HandOver {
    fn see(&mut self, seen: &Seen<'_>, facts: &Facts) -> Verdict {
        let Seen::Sends { node, request: RaftRequest::TimeoutNow(request) } = seen else {
            return Ok(());
        };
        let leader = &facts.nodes[*node];
        if leader.role != Role::Transferring {
            return Ok(());
        }
        let (last, committed) = (leader.last, leader.committed);
        if committed < last.index {
            return Err(format!("I-37: node {node} hands over, and has {last} to commit"));
        }
        match facts.node_of(&request.peer) {
            Some(heir) if !facts.nodes[heir].forgetful && !facts.holds(heir, last) => {
                Err(format!("I-37: node {node} hands over to node {heir}, which lacks {last}"))
            }
            _ => Ok(()),
        }
    }
}

#[cfg(test)]
mod tests {
    use jraft_core::rpc::message::TimeoutNowRequest;
    use jraft_core::storage::Term;

    use super::super::support::{Fake, World, assert_breaks, peer};
    use super::*;

    fn hands_over(role: Role, committed: u64, heir_has: &[u64]) -> Verdict {
        let mut world = World::new(HandOver);
        world.start(0)?;
        world.durable(1, heir_has);
        world.look(0, &Fake::new(role, 2, &[1, 2]).committed(committed))?;
        let (group, server, term) = ("g".parse().unwrap(), peer(0), Term(2));
        let (cluster_id, cause) = (Default::default(), Default::default());
        let peer = peer(1);
        let request = TimeoutNowRequest { group, server, peer, term, cluster_id, cause };
        world.sends(0, &RaftRequest::TimeoutNow(request))
    }

    #[test]
    fn a_member_that_has_everything_may_take_over() {
        hands_over(Role::Transferring, 2, &[1, 2]).unwrap();
        hands_over(Role::Follower, 1, &[1]).unwrap();
    }

    #[test]
    fn a_hand_over_before_that_is_found() {
        assert_breaks(&hands_over(Role::Transferring, 1, &[1, 2]), "I-37");
        assert_breaks(&hands_over(Role::Transferring, 2, &[1]), "I-37");
    }
}
