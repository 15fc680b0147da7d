//! Invariant I-15 of `tests/sim/INVARIANTS.md`: a node persists a term before it writes entries of
//! that term. Otherwise a crash could leave a log that is newer than the stored term.

use super::facts::Facts;
use super::{Check, Observation, Verdict};

/// Checks the write order that crash recovery requires (I-15).
pub struct WriteOrder;

impl Check for WriteOrder {
    fn observe(&mut self, observation: &Observation<'_>, facts: &Facts) -> Verdict {
        let Observation::Appends { node, entries, .. } = observation else { return Ok(()) };
        let Some(last) = entries.last() else { return Ok(()) };
        let (id, durable_term) = (last.id, facts.durable_meta_term(*node));
        if id.term <= durable_term {
            return Ok(());
        }
        Err(format!("I-15: node {node} wrote {id}, but its durable term is {durable_term}"))
    }
}

#[cfg(test)]
mod tests {
    use super::super::support::{World, assert_violates, entries};
    use super::*;

    #[test]
    fn term_must_be_durable_before_entries() {
        let mut world = World::new(WriteOrder);
        let (node, durable_term, vote) = (0, 3, None);
        world.persist_meta(node, durable_term, vote);
        // The arguments of `entries` are the preceding index and the term of each entry.
        let (current_term_entries, newer_entries) = (entries(0, &[2, 3]), entries(2, &[3, 4]));
        world
            .observe(&Observation::Appends {
                node: 0,
                prev_term: None,
                entries: &current_term_entries,
            })
            .unwrap();
        let newer_entries =
            Observation::Appends { node: 0, prev_term: None, entries: &newer_entries };
        assert_violates(&world.observe(&newer_entries), "I-15");
    }
}
