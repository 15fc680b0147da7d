//! Invariant `crash_recovery`: a node writes a term to its log before any entry of that term.
//! Otherwise a crash could leave entries that are newer than the stored term.

use super::facts::Facts;
use super::{Check, Observation, Verdict};

/// Checks the write order that crash recovery requires (`crash_recovery`).
pub struct WriteOrder;

impl Check for WriteOrder {
    fn observe(&mut self, observation: &Observation<'_>, facts: &Facts) -> Verdict {
        let Observation::Appends { node, entries, .. } = observation else { return Ok(()) };
        let Some(last) = entries.last() else { return Ok(()) };
        let id = last.id;
        let written_term = facts.nodes[*node].durability.lock().written_term();
        if id.term <= written_term {
            return Ok(());
        }
        Err(format!(
            "crash_recovery: node {node} wrote {id}, but its stored term is {written_term}"
        ))
    }
}

#[cfg(test)]
mod tests {
    use super::super::support::{World, assert_violates, entries};
    use super::*;

    #[test]
    fn term_must_be_written_before_entries() {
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
        assert_violates(&world.observe(&newer_entries), "crash_recovery");
    }
}
