//! Invariant `log_matching`: entries with the same index and term are identical, and
//! so are all entries before them.

use jraft_core::sim::NodeView;
use jraft_core::storage::LogEntry;
use jraft_core::{LogId, LogIndex, Term};
use jraft_spi::message::{AppendEntriesRequest, RaftRequest};

use super::disk_log::Fingerprint;
use super::facts::Facts;
use super::{Check, Observation, Verdict};

/// Checks log matching (`log_matching`).
#[derive(Default)]
pub struct LogMatching {
    /// Every entry ever observed, in one list per log index. A list has several entries only if
    /// leaders of different terms used that index.
    by_index: Vec<Vec<ObservedEntry>>,
}

/// What is known about an entry.
struct ObservedEntry {
    id: LogId,
    /// The hash of its contents.
    hash: Option<u64>,
    /// The term of the preceding entry.
    prev_term: Option<Term>,
}

impl LogMatching {
    /// Checks the entries that `node` sends.
    pub(crate) fn check_request(&mut self, node: usize, request: &AppendEntriesRequest) -> Verdict {
        self.check_entries(node, Some(request.prev.term), request.entries.entries())
    }

    /// Checks the terms in the whole log of `node`. A view does not show the contents of entries.
    pub(crate) fn check_terms(&mut self, node: usize, view: &dyn NodeView) -> Verdict {
        let mut prev_term = None;
        for index in (view.first_log_index().0..=view.last_log().index.0).map(LogIndex) {
            let term = view.term_at(index);
            if let Some(term) = term {
                let id = LogId::new(index, term);
                self.check_entry(node, ObservedEntry { id, hash: None, prev_term })?;
            }
            prev_term = term;
        }
        Ok(())
    }

    fn check_entries(
        &mut self,
        node: usize,
        mut prev_term: Option<Term>,
        entries: &[LogEntry],
    ) -> Verdict {
        for entry in entries {
            let Fingerprint { id, hash } = Fingerprint::from_entry(entry);
            self.check_entry(node, ObservedEntry { id, hash: Some(hash), prev_term })?;
            prev_term = Some(id.term);
        }
        Ok(())
    }

    /// Compares `entry` with the earlier observations of its ID, and adds to them.
    fn check_entry(&mut self, node: usize, entry: ObservedEntry) -> Verdict {
        let id = entry.id;
        let position = id.index.0 as usize;
        if self.by_index.len() <= position {
            self.by_index.resize_with(position + 1, Vec::new);
        }
        let at_index = &mut self.by_index[position];
        let Some(known) = at_index.iter_mut().find(|known| known.id == id) else {
            at_index.push(entry);
            return Ok(());
        };

        if let (Some(known_hash), Some(hash)) = (known.hash, entry.hash)
            && known_hash != hash
        {
            return Err(format!("log_matching: entry {id} differs between node {node} and others"));
        }
        if let (Some(known_term), Some(term)) = (known.prev_term, entry.prev_term)
            && known_term != term
        {
            return Err(format!(
                "log_matching: entry {id} follows term {term} on node {node}, but term \
                 {known_term} on others"
            ));
        }

        known.hash = known.hash.or(entry.hash);
        known.prev_term = known.prev_term.or(entry.prev_term);
        Ok(())
    }
}

impl Check for LogMatching {
    fn observe(&mut self, observation: &Observation<'_>, _: &Facts) -> Verdict {
        match observation {
            Observation::Appends { node, prev_term, entries } => {
                self.check_entries(*node, *prev_term, entries)
            }
            Observation::Sends { node, request: RaftRequest::AppendEntries(request) } => {
                self.check_request(*node, request)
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
