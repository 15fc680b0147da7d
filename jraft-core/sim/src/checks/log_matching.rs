//! Invariant `log_matching`: entries with the same index and term are identical, and
//! so are all entries before them.

use jraft_core::Term;
use jraft_core::storage::LogEntry;
use jraft_spi::message::RaftRequest;

use super::disk_log::Fingerprint;
use super::facts::Facts;
use super::{Check, Observation, Verdict};

/// An observed entry.
struct KnownEntry {
    fingerprint: Fingerprint,
    /// The term of the preceding entry, once observed.
    prev_term: Option<Term>,
}

/// Checks log matching (`log_matching`). Holds every entry ever written or sent, in one list per
/// log index. A list has several entries only if leaders of different terms used that index.
#[derive(Default)]
pub struct LogMatching(Vec<Vec<KnownEntry>>);

impl LogMatching {
    fn check_entries(
        &mut self,
        node: usize,
        prev_term: Option<Term>,
        entries: &[LogEntry],
    ) -> Verdict {
        let mut prev_term = prev_term;
        for entry in entries {
            self.check_entry(node, prev_term, Fingerprint::from_entry(entry))?;
            prev_term = Some(entry.id.term);
        }
        Ok(())
    }

    fn check_entry(
        &mut self,
        node: usize,
        prev_term: Option<Term>,
        fingerprint: Fingerprint,
    ) -> Verdict {
        let position = fingerprint.id.index.0 as usize;
        if self.0.len() <= position {
            self.0.resize_with(position + 1, Vec::new);
        }
        let at_index = &mut self.0[position];
        let Some(known) = at_index.iter_mut().find(|known| known.fingerprint.id == fingerprint.id)
        else {
            at_index.push(KnownEntry { fingerprint, prev_term });
            return Ok(());
        };
        if known.fingerprint != fingerprint {
            return Err(format!(
                "log_matching: entry {} differs between node {node} and others",
                fingerprint.id
            ));
        }
        match (known.prev_term, prev_term) {
            (Some(known_term), Some(term)) if known_term != term => {
                let id = fingerprint.id;
                Err(format!(
                    "log_matching: entry {id} follows term {term} on node {node}, but term \
                     {known_term} on others"
                ))
            }
            _ => {
                known.prev_term = known.prev_term.or(prev_term);
                Ok(())
            }
        }
    }
}

impl Check for LogMatching {
    fn observe(&mut self, observation: &Observation<'_>, _: &Facts) -> Verdict {
        match observation {
            Observation::Appends { node, prev_term, entries } => {
                self.check_entries(*node, *prev_term, entries)
            }
            Observation::Sends { node, request: RaftRequest::AppendEntries(request) } => {
                self.check_entries(*node, Some(request.prev.term), request.entries.entries())
            }
            _ => Ok(()),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::super::support::{World, append, assert_violates, entries, entry};
    use super::*;

    // The tests use these helpers:
    // - `append(leader, term, (prev_index, prev_term), entry_terms)` builds a request.
    // - `entries(prev_index, entry_terms)` builds the entries that follow `prev_index`.
    // - `entry(index, term, payload)` builds one entry.
    // - `world.sends(node, request)` reports to the check that `node` sends `request`.

    fn observe_append(
        world: &mut World<LogMatching>,
        prev_term: Option<u64>,
        entries: &[LogEntry],
    ) -> Verdict {
        world.observe(&Observation::Appends { node: 1, prev_term: prev_term.map(Term), entries })
    }

    #[test]
    fn allows_repeated_entries() {
        let mut world = World::new(LogMatching::default());
        world.sends(0, &append(0, 3, (1, 1), &[2, 3])).unwrap();
        world.sends(0, &append(0, 3, (2, 2), &[3])).unwrap();
        observe_append(&mut world, None, &entries(1, &[2, 3])).unwrap();
        observe_append(&mut world, Some(1), &entries(1, &[1])).unwrap();
    }

    #[test]
    fn detects_different_payload() {
        let mut world = World::new(LogMatching::default());
        observe_append(&mut world, Some(0), &[entry(1, 1, "x")]).unwrap();
        assert_violates(&observe_append(&mut world, Some(0), &[entry(1, 1, "y")]), "log_matching");
    }

    #[test]
    fn detects_different_predecessor() {
        let mut world = World::new(LogMatching::default());
        observe_append(&mut world, None, &entries(1, &[3])).unwrap();
        world.sends(0, &append(0, 3, (1, 1), &[3])).unwrap();
        assert_violates(&world.sends(0, &append(0, 3, (1, 2), &[3])), "log_matching");
    }
}
