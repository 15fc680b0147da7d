//! Invariant `leader_completeness`: a leader has every entry committed in an earlier term.
//!
//! A leader may lack entries that were committed in a later term than its own, because delayed
//! votes can elect it after the later term has begun.

use jraft_core::Term;

use super::facts::{CommittedEntry, Facts};
use super::{Check, Observation, Verdict};

/// Checks leader completeness (`leader_completeness`).
pub struct Completeness {
    /// The last leadership of each node.
    leaderships: Vec<Leadership>,
}

#[derive(Clone)]
struct Leadership {
    term: Term,
    /// The number of committed entries that have been checked in this term.
    checked_count: usize,
}

impl Completeness {
    /// Creates the check for `nodes` nodes.
    pub fn new(nodes: usize) -> Self {
        Self { leaderships: vec![Leadership { term: Term::ZERO, checked_count: 0 }; nodes] }
    }
}

impl Check for Completeness {
    fn observe(&mut self, observation: &Observation<'_>, facts: &Facts) -> Verdict {
        let Observation::Inspected { node, view } = observation else { return Ok(()) };
        // The leader-like roles are `Leader` and `Transferring`.
        if !view.role().is_leader_like() {
            return Ok(());
        }
        let Leadership { term, checked_count } = &mut self.leaderships[*node];
        if *term != view.term() {
            *term = view.term();
            *checked_count = 0;
        }
        for entry in &facts.committed[*checked_count..] {
            let CommittedEntry { id, commit_term, .. } = *entry;
            // Compacted entries are in a snapshot, which the `snapshots` module checks
            // (`snapshot_content`).
            let is_compacted = id.index < view.first_log_index().prev();
            if commit_term < *term && !is_compacted && view.term_at(id.index) != Some(id.term) {
                return Err(format!(
                    "leader_completeness: leader {node} of term {term} lacks {id}, committed in \
                     term {commit_term}"
                ));
            }
        }
        *checked_count = facts.committed.len();
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use jraft_core::status::Role;

    use super::super::support::{FakeNode, World, assert_violates};
    use super::*;

    /// Returns a group in which entries 1 and 2 were committed in term 3. The arguments of
    /// `FakeNode::new` are the role, the term and the log. A log such as `[1, 3]` lists the term of
    /// each entry.
    fn world() -> World<Completeness> {
        let mut world = World::new(Completeness::new(3));
        world.inspect(0, &FakeNode::new(Role::Leader, 3, &[1, 3]).committed(2)).unwrap();
        world
    }

    #[test]
    fn only_newer_leaders_need_committed_entries() {
        let mut world = world();
        world.inspect(1, &FakeNode::new(Role::Leader, 4, &[1, 3, 4])).unwrap();
        world.inspect(2, &FakeNode::new(Role::Leader, 2, &[1, 2])).unwrap();
        world.inspect(2, &FakeNode::new(Role::Follower, 5, &[1, 2])).unwrap();
    }

    #[test]
    fn detects_leader_missing_committed_entry() {
        assert_violates(
            &world().inspect(1, &FakeNode::new(Role::Leader, 4, &[1, 2, 4])),
            "leader_completeness",
        );
        assert_violates(
            &world().inspect(1, &FakeNode::new(Role::Leader, 4, &[1])),
            "leader_completeness",
        );
    }

    #[test]
    fn rechecks_leader_after_new_commits() {
        let mut world = World::new(Completeness::new(3));
        world.inspect(1, &FakeNode::new(Role::Leader, 4, &[1, 2, 4])).unwrap();
        world.inspect(0, &FakeNode::new(Role::Leader, 3, &[1, 3]).committed(2)).unwrap();
        assert_violates(
            &world.inspect(1, &FakeNode::new(Role::Leader, 4, &[1, 2, 4])),
            "leader_completeness",
        );
    }
}
