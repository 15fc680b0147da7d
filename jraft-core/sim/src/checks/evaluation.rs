//! The part of invariant `evaluated_state` that concerns the log: a member replays every committed
//! entry that has writes. The state machine itself checks the state that each entry meets.
//!
//! `state_machine_safety` cannot detect an entry that all members skip.

use std::collections::BTreeSet;

use jraft_core::LogId;
use jraft_core::sim::writes_in;

use super::facts::Facts;
use super::{Check, Observation, Verdict};

/// Checks that no member skips an entry with writes (`evaluated_state`).
#[derive(Default)]
pub struct Replays {
    /// The entries with writes that any member has appended.
    with_writes: BTreeSet<LogId>,
}

impl Replays {
    fn check_no_gap(&self, node: usize, id: LogId, facts: &Facts) -> Verdict {
        let applied = facts.nodes[node].applied.max(facts.nodes[node].database_index);
        let between = facts.committed.get(applied.0 as usize..id.index.prev().0 as usize);
        let mut ids = between.unwrap_or_default().iter().map(|entry| entry.id);
        match ids.find(|earlier| self.with_writes.contains(earlier)) {
            Some(skipped) => Err(format!(
                "evaluated_state: node {node} replayed {id} but skipped the writes of {skipped}"
            )),
            None => Ok(()),
        }
    }
}

impl Check for Replays {
    fn observe(&mut self, observation: &Observation<'_>, facts: &Facts) -> Verdict {
        match observation {
            Observation::Appends { entries, .. } if facts.has_database => {
                let with_writes = entries.iter().filter(|entry| writes_in(&entry.data).is_some());
                self.with_writes.extend(with_writes.map(|entry| entry.id));
                Ok(())
            }
            Observation::Applies { node, fingerprint, .. } if facts.has_database => {
                self.check_no_gap(*node, fingerprint.id, facts)
            }
            _ => Ok(()),
        }
    }
}

#[cfg(test)]
mod tests {
    use jraft_core::status::Role;

    use super::super::support::{FakeNode, World, assert_violates, fingerprint, id};
    use super::*;

    #[test]
    fn only_entries_without_writes_may_be_skipped() {
        let mut world = World::new(Replays { with_writes: [id(2, 1), id(3, 1)].into() });
        world.facts.has_database = true;
        world.inspect(0, &FakeNode::new(Role::Leader, 1, &[1, 1, 1]).committed(3)).unwrap();
        let replays = |node, index| Observation::Applies {
            node,
            fingerprint: fingerprint(index, 1, "writes"),
            state_hash: 0,
        };
        assert_violates(&world.observe(&replays(1, 3)), "evaluated_state");
        world.observe(&replays(0, 2)).unwrap();
        world.observe(&replays(0, 3)).unwrap();
    }
}
