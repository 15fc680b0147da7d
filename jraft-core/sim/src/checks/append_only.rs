//! Invariant `append_only`: a leader's log only grows during its term.
//!
//! This check compares only indexes and terms. An entry that is replaced by another of the same
//! term is detected by [`super::log_matching`] instead.

use super::facts::Facts;
use super::{Check, Observation, Verdict};

/// Checks that a leader only appends to its log (`append_only`).
pub struct AppendOnly;

impl Check for AppendOnly {
    fn observe(&mut self, observation: &Observation<'_>, facts: &Facts) -> Verdict {
        let Observation::Inspected { node, view } = observation else { return Ok(()) };
        // `facts` is updated after the checks run, so it still holds the previous inspection. A
        // node is "leader-like" if it is the leader, including while it transfers its leadership.
        let previous = &facts.nodes[*node];
        if view.last_log() == previous.last
            || !previous.role.is_leader_like()
            || !view.role().is_leader_like()
            || previous.term != view.term()
            || view.term_at(previous.last.index) == Some(previous.last.term)
        {
            return Ok(());
        }
        let term = view.term();
        let previous_last = previous.last;
        let last = view.last_log();
        Err(format!(
            "append_only: leader {node} of term {term} removed {previous_last}; its log now ends \
             at {last}"
        ))
    }
}

#[cfg(test)]
mod tests {
    use jraft_core::status::Role;

    use super::super::support::{FakeNode, World, assert_violates};
    use super::*;

    #[test]
    fn allows_leader_append_and_follower_truncation() {
        let mut world = World::new(AppendOnly);
        world.start(0).unwrap();
        // `FakeNode::new` takes the role, the current term, and the term of each log entry.
        world.inspect(0, &FakeNode::new(Role::Follower, 2, &[1, 1, 1])).unwrap();
        world.inspect(0, &FakeNode::new(Role::Follower, 2, &[1, 1])).unwrap();
        world.inspect(0, &FakeNode::new(Role::Leader, 3, &[1, 1, 3])).unwrap();
        world.inspect(0, &FakeNode::new(Role::Leader, 3, &[1, 1, 3, 3])).unwrap();
        world.inspect(0, &FakeNode::new(Role::Follower, 4, &[1, 1, 4])).unwrap();
    }

    #[test]
    fn detects_leader_truncation() {
        for log in [&[1, 1][..], &[1, 1, 2, 3]] {
            let mut world = World::new(AppendOnly);
            world.inspect(0, &FakeNode::new(Role::Leader, 3, &[1, 1, 3])).unwrap();
            assert_violates(&world.inspect(0, &FakeNode::new(Role::Leader, 3, log)), "append_only");
        }
    }
}
