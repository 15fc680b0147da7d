//! Invariant `truncation`: no node truncates a committed entry.
//!
//! The check applies when the node truncates its in-memory log. It cannot wait until the truncation
//! reaches a slow disk: by then, a heartbeat may have committed the new entry at the same index,
//! and the removal of the old entry would look like a violation.
//!
//! There is one exception: a node may truncate a committed entry at the request of a leader whose
//! term is older than the term in which the entry was committed. Such a node was not part of the
//! quorum that committed the entry, and will receive it again.

use jraft_core::sim::NodeView;
use jraft_core::{LogIndex, Term};

use super::facts::Facts;
use super::{Check, Observation, Verdict};

/// Checks that no committed entry is truncated (`truncation`).
pub struct Truncation {
    /// The terms of each node's in-memory log.
    logs: Vec<Vec<Term>>,
}

impl Truncation {
    /// Creates the check for `nodes` nodes.
    pub fn new(nodes: usize) -> Self {
        Self { logs: vec![Vec::new(); nodes] }
    }

    fn inspect(&mut self, node: usize, view: &dyn NodeView, facts: &Facts) -> Verdict {
        let log = &mut self.logs[node];
        let last = view.last_log();
        if log.len() as u64 == last.index.0 && log.last().is_none_or(|&term| term == last.term) {
            return Ok(());
        }

        let previous = &facts.nodes[node]; // The node's state at its previous inspection.
        // A lower bound on the term of the leader that caused the truncation.
        let leader_term = previous.term.max(last.term);
        while let Some(&term) = log.last() {
            let index = LogIndex(log.len() as u64);
            // Compacted entries are in a snapshot, which the `snapshots` module checks
            // (`snapshot_content`).
            let is_compacted = index < view.first_log_index().prev();
            if is_compacted || view.term_at(index) == Some(term) {
                break;
            }
            log.pop();
            if index <= previous.committed {
                return Err(format!(
                    "truncation: node {node} truncated {index}@{term} despite its commit index {}",
                    previous.committed
                ));
            }
            let committed_entry = facts.committed_at(index).filter(|entry| entry.id.term == term);
            if let Some(entry) = committed_entry.filter(|entry| entry.commit_term <= leader_term) {
                return Err(format!(
                    "truncation: node {node} truncated {} in term {leader_term}, but it was \
                     committed in term {}",
                    entry.id, entry.commit_term
                ));
            }
        }

        let new_indexes = (log.len() as u64 + 1..=last.index.0).map(LogIndex);
        log.extend(new_indexes.map(|index| view.term_at(index).unwrap_or_default()));
        Ok(())
    }
}

impl Check for Truncation {
    fn observe(&mut self, observation: &Observation<'_>, facts: &Facts) -> Verdict {
        match observation {
            Observation::Started { node } => self.logs[*node].clear(),
            Observation::Inspected { node, view } => return self.inspect(*node, *view, facts),
            _ => {}
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use jraft_core::status::Role;

    use super::super::support::{FakeNode, World, assert_violates};
    use super::*;

    /// Returns a group in which entry 2, of term 1, was committed in term 3. `FakeNode::new` takes
    /// the node's role, its current term, and the term of each log entry.
    fn world() -> World<Truncation> {
        let mut world = World::new(Truncation::new(3));
        world.inspect(0, &FakeNode::new(Role::Leader, 3, &[1, 1, 3]).committed(2)).unwrap();
        world
    }

    fn follower(term: u64, log: &[u64]) -> FakeNode {
        FakeNode::new(Role::Follower, term, log)
    }

    #[test]
    fn allows_truncating_uncommitted_entries() {
        let mut world = world();
        world.inspect(1, &follower(3, &[1, 2, 2])).unwrap();
        world.inspect(1, &follower(3, &[1, 1])).unwrap();
        world.inspect(0, &FakeNode::new(Role::Follower, 4, &[1, 1, 4]).committed(2)).unwrap();
    }

    #[test]
    fn allows_truncation_by_older_leader() {
        let mut world = world();
        world.inspect(1, &follower(1, &[1, 1])).unwrap();
        world.inspect(1, &follower(2, &[1, 2])).unwrap();
    }

    #[test]
    fn resets_log_on_restart() {
        let mut world = world();
        world.inspect(1, &follower(3, &[1, 1])).unwrap();
        world.start(1).unwrap();
        world.inspect(1, &follower(3, &[1])).unwrap();
    }

    #[test]
    fn detects_truncation_of_committed_entry() {
        let mut shortened = world();
        shortened.inspect(1, &follower(3, &[1, 1])).unwrap();
        assert_violates(&shortened.inspect(1, &follower(3, &[1])), "truncation");
        let mut replaced = world();
        replaced.inspect(1, &follower(2, &[1, 1])).unwrap();
        assert_violates(&replaced.inspect(1, &follower(4, &[1, 4])), "truncation");
        let mut committed_locally = World::new(Truncation::new(3));
        committed_locally.inspect(0, &follower(2, &[1, 1]).committed(2)).unwrap();
        committed_locally.facts.committed.clear();
        assert_violates(
            &committed_locally.inspect(0, &follower(2, &[1]).committed(2)),
            "truncation",
        );
    }
}
