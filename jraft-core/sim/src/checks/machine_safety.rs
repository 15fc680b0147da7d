//! Checks invariant `state_machine_safety`: all state machines apply the same entries in order and
//! without gaps, and apply each entry at most once between restarts. A member with a database
//! continues after the last entry that its database holds.
//!
//! State machines receive only user entries, so a gap in the applied indexes is not always an
//! error. The check does not know the type of an entry. It therefore reports that a node skipped an
//! entry only if another node applies that entry, whether earlier or later.

use super::disk_log::Fingerprint;
use super::facts::Facts;
use super::{Check, Observation, Verdict};

/// Checks state machine safety (`state_machine_safety`).
pub struct MachineSafety;

impl Check for MachineSafety {
    fn observe(&mut self, observation: &Observation<'_>, facts: &Facts) -> Verdict {
        let Observation::Applies { node, fingerprint, state_hash } = observation else {
            return Ok(());
        };
        let id = fingerprint.id;
        let Some(entry) = facts.committed_at(id.index).filter(|entry| entry.id == id) else {
            let committed = facts.committed_at(id.index).map(|entry| entry.id);
            return Err(format!(
                "state_machine_safety: node {node} applied {id}, but the committed entry is \
                 {committed:?}"
            ));
        };
        if entry.fingerprint.is_some_and(|known| known != *fingerprint) {
            return Err(format!(
                "state_machine_safety: node {node} applied a different entry {id} than others"
            ));
        }
        check_no_gap(*node, fingerprint, facts)?;
        // A fingerprint (an entry's ID and the hash of its content) is recorded once some node has
        // applied the entry.
        if entry.fingerprint.is_some() {
            if entry.state_hash == *state_hash {
                return Ok(());
            }
            return Err(format!(
                "state_machine_safety: the state of node {node} after {id} differs from that of \
                 others"
            ));
        }
        // This is the first node to apply the entry. Any node whose applied index has already
        // reached the entry must therefore have skipped it.
        match facts.nodes.iter().position(|other| other.applied >= id.index) {
            Some(other) => Err(format!(
                "state_machine_safety: node {node} applied {id}, which node {other} skipped"
            )),
            None => Ok(()),
        }
    }
}

fn check_no_gap(node: usize, fingerprint: &Fingerprint, facts: &Facts) -> Verdict {
    let index = fingerprint.id.index;
    let applied = facts.nodes[node].applied.max(facts.nodes[node].database_index);
    if index <= applied {
        return Err(format!("state_machine_safety: node {node} applied {index} after {applied}"));
    }
    let between = &facts.committed[applied.0 as usize..index.prev().0 as usize];
    match between.iter().find(|entry| entry.fingerprint.is_some()) {
        Some(skipped) => Err(format!(
            "state_machine_safety: node {node} applied {index} but skipped {}",
            skipped.id
        )),
        None => Ok(()),
    }
}

#[cfg(test)]
mod tests {
    use jraft_core::status::Role;

    use super::super::support::{FakeNode, World, assert_violates, fingerprint};
    use super::*;

    /// Returns a group whose leader (node 0, in term 2) has committed three entries, with terms 1,
    /// 1 and 2. The tests identify an entry by `fingerprint(index, term, data)`.
    fn world() -> World<MachineSafety> {
        let mut world = World::new(MachineSafety);
        world.inspect(0, &FakeNode::new(Role::Leader, 2, &[1, 1, 2]).committed(3)).unwrap();
        world
    }

    fn observe_apply(
        world: &mut World<MachineSafety>,
        node: usize,
        fingerprint: Fingerprint,
    ) -> Verdict {
        world.observe(&Observation::Applies { node, fingerprint, state_hash: fingerprint.hash })
    }

    #[test]
    fn allows_reapplying_after_restart() {
        let mut world = world();
        for node in [0, 1, 0] {
            world.start(node).unwrap();
            observe_apply(&mut world, node, fingerprint(2, 1, "a")).unwrap();
            observe_apply(&mut world, node, fingerprint(3, 2, "b")).unwrap();
        }
    }

    #[test]
    fn detects_uncommitted_or_different_entry() {
        let mut world = world();
        observe_apply(&mut world, 0, fingerprint(2, 1, "a")).unwrap();
        assert_violates(
            &observe_apply(&mut world, 1, fingerprint(2, 1, "b")),
            "state_machine_safety",
        );
        assert_violates(
            &observe_apply(&mut world, 1, fingerprint(2, 2, "a")),
            "state_machine_safety",
        );
        assert_violates(
            &observe_apply(&mut world, 1, fingerprint(4, 2, "a")),
            "state_machine_safety",
        );
    }

    #[test]
    fn detects_duplicated_and_skipped_entries() {
        let mut world = world();
        observe_apply(&mut world, 0, fingerprint(2, 1, "a")).unwrap();
        assert_violates(
            &observe_apply(&mut world, 0, fingerprint(2, 1, "a")),
            "state_machine_safety",
        );
        assert_violates(
            &observe_apply(&mut world, 1, fingerprint(3, 2, "b")),
            "state_machine_safety",
        );
        observe_apply(&mut world, 0, fingerprint(3, 2, "b")).unwrap();
        assert_violates(
            &observe_apply(&mut world, 1, fingerprint(1, 1, "c")),
            "state_machine_safety",
        );
    }
}
