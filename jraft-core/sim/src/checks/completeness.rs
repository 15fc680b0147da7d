//! I-4: a leader has every entry that was committed in an earlier term.
//!
//! It need not have every committed entry, because a leader of an older term may be elected late.

use jraft_core::storage::Term;

use super::facts::Facts;
use super::{Check, Observation, Verdict};

/// Checks I-4. Holds, per node, the term it last led and how many committed entries were checked in
/// it.
pub struct Completeness(Vec<(Term, usize)>);

impl Completeness {
    /// Creates the check for `nodes` nodes.
    pub fn new(nodes: usize) -> Self {
        Self(vec![(Term::ZERO, 0); nodes])
    }
}

impl Check for Completeness {
    fn observe(&mut self, observation: &Observation<'_>, facts: &Facts) -> Verdict {
        let Observation::Inspected { node, view } = observation else { return Ok(()) };
        if !view.role().is_leader_like() {
            return Ok(());
        }
        let (term, checked) = &mut self.0[*node];
        if *term != view.term() {
            (*term, *checked) = (view.term(), 0);
        }
        for entry in &facts.committed[*checked..] {
            let (id, commit_term) = (entry.id, entry.commit_term);
            // Compacted entries are in a snapshot, which I-21 checks.
            let is_compacted = id.index < view.first_log().prev();
            if commit_term < *term && !is_compacted && view.term_of(id.index) != Some(id.term) {
                return Err(format!(
                    "I-4: leader {node} of term {term} lacks {id}, committed in term \
                     {commit_term}"
                ));
            }
        }
        *checked = facts.committed.len();
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use jraft_core::status::Role;

    use super::super::support::{Fake, World, assert_violates};
    use super::*;

    /// Entries 1 and 2 are committed, in term 3.
    fn world() -> World<Completeness> {
        let mut world = World::new(Completeness::new(3));
        world.inspect(0, &Fake::new(Role::Leader, 3, &[1, 3]).committed(2)).unwrap();
        world
    }

    #[test]
    fn only_newer_leaders_need_committed_entries() {
        let mut world = world();
        world.inspect(1, &Fake::new(Role::Leader, 4, &[1, 3, 4])).unwrap();
        world.inspect(2, &Fake::new(Role::Leader, 2, &[1, 2])).unwrap();
        world.inspect(2, &Fake::new(Role::Follower, 5, &[1, 2])).unwrap();
    }

    #[test]
    fn detects_leader_missing_committed_entry() {
        assert_violates(&world().inspect(1, &Fake::new(Role::Leader, 4, &[1, 2, 4])), "I-4");
        assert_violates(&world().inspect(1, &Fake::new(Role::Leader, 4, &[1])), "I-4");
    }

    #[test]
    fn rechecks_leader_after_new_commits() {
        let mut world = World::new(Completeness::new(3));
        world.inspect(1, &Fake::new(Role::Leader, 4, &[1, 2, 4])).unwrap();
        world.inspect(0, &Fake::new(Role::Leader, 3, &[1, 3]).committed(2)).unwrap();
        assert_violates(&world.inspect(1, &Fake::new(Role::Leader, 4, &[1, 2, 4])), "I-4");
    }
}
