//! Orphans: tasks (proposed commands) that were still uncommitted when their leader stepped down.
//!
//! The outcome of an orphan is determined by the entries that this node applies later. If the node
//! applies the task's entry, the task is committed. If the node first applies an entry of a higher
//! term, the task can never commit, because terms never decrease along the committed log (Raft
//! paper, 5.4). Truncation of the task's entry from the local log does not determine the outcome,
//! since another node may still have the entry and commit it. The test
//! `applied_entries_resolve_orphans` checks these rules.

use std::collections::BTreeMap;

use jraft_consensus::completion::AcceptedTask;
use jraft_spi::{LogId, LogIndex, Term};

/// The tasks that this node accepted as leader in earlier terms, and whose outcome is still
/// unknown.
#[derive(Default)]
pub(in crate::worker) struct Orphans(BTreeMap<(LogIndex, Term), AcceptedTask>);

impl Orphans {
    pub(in crate::worker) fn add(&mut self, tasks: Vec<AcceptedTask>) {
        self.0.extend(tasks.into_iter().map(|task| ((task.id.index, task.id.term), task)));
    }

    /// Removes and returns the task for the entry `id`, if there is one.
    pub(in crate::worker) fn take(&mut self, id: LogId) -> Option<AcceptedTask> {
        if self.0.is_empty() { None } else { self.0.remove(&(id.index, id.term)) }
    }

    pub(in crate::worker) fn take_if(
        &mut self,
        predicate: impl Fn(LogId) -> bool,
    ) -> Vec<AcceptedTask> {
        self.0.extract_if(.., |_, task| predicate(task.id)).map(|(_, task)| task).collect()
    }
}
