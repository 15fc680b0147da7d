//! `Orphans`: tasks in the log of a leader that has fallen. What this node applies next tells how they end.
//!
//! If the node applies the entry of a task, it is committed. If it applies an entry of a higher term first, the task never will be: the terms of
//! committed entries never fall along the log (Raft paper 5.4). That the entry was cut off from the log of this node proves nothing, for another
//! node may still have it.

use std::collections::BTreeMap;

use jraft_spi::{LogId, LogIndex, Term};

use crate::closure::AcceptedTask;

/// See the [module](self).
#[derive(Default)]
pub(in crate::worker) struct Orphans(BTreeMap<(LogIndex, Term), AcceptedTask>);

impl Orphans {
    pub(in crate::worker) fn add(&mut self, tasks: Vec<AcceptedTask>) {
        self.0.extend(tasks.into_iter().map(|task| ((task.id.index, task.id.term), task)));
    }

    /// The task whose entry is applied now.
    pub(in crate::worker) fn take(&mut self, id: LogId) -> Option<AcceptedTask> {
        if self.0.is_empty() { None } else { self.0.remove(&(id.index, id.term)) }
    }

    pub(in crate::worker) fn take_if(&mut self, ends: impl Fn(LogId) -> bool) -> Vec<AcceptedTask> {
        self.0.extract_if(.., |_, task| ends(task.id)).map(|(_, task)| task).collect()
    }
}
