//! Appends proposals to the leader's log (`NodeImpl#executeApplyingTasks` in SOFAJRaft).

use jraft_spi::{LogEntry, LogId};

use crate::completion::{AcceptedTask, ProposedTask};
use crate::effect::{Effect, Step};
use crate::leadership::LeaderOnly;
use crate::log::BatchSizer;
use crate::node_state::NodeState;
use crate::node_status::Role;
use crate::reason::Reason;

impl NodeState {
    /// Appends a batch of tasks in order. They are persisted and replicated at the end of the event
    /// loop iteration.
    pub fn on_proposals(&mut self, tasks: &mut Vec<ProposedTask>, step: &mut Step) {
        if let Some(reason) = self.proposal_rejection_reason() {
            step.effects.extend(tasks.drain(..).map(|task| rejection_effect(task, reason.clone())));
            return;
        }
        // Split the entries into batches that each fit into one AppendEntries request, so that the
        // same batch can be written to disk and sent to every peer without copying.
        let limit = self.leadership.required().batch_limit();
        let mut sizer = BatchSizer::new(limit);
        let mut id = LogId::new(self.log.last().index, self.term);
        let mut entries = Vec::new();
        let mut accepted_tasks = Vec::with_capacity(tasks.len());
        let mut log_full_rejection = None;
        for task in tasks.drain(..) {
            if let Some(reason) = &log_full_rejection {
                step.push(rejection_effect(task, Reason::clone(reason)));
                continue;
            }
            if let Some(expected) = task.expected_term.filter(|&expected| expected != self.term) {
                step.push(rejection_effect(
                    task,
                    Reason::TermMismatch { expected, current: self.term },
                ));
                continue;
            }
            id.index = id.index.next();
            let mut entry = LogEntry::data(id, task.data);
            entry.checksum = task.data_checksum.map(|checksum| entry.checksum_with(checksum));
            if !sizer.try_add(&entry) {
                self.append_as_leader(std::mem::take(&mut entries), step);
                log_full_rejection = self.is_log_full().then(|| self.log_full_reason());
                sizer = BatchSizer::new(limit);
                sizer.try_add(&entry);
            }
            entries.push(entry);
            accepted_tasks.push(AcceptedTask { id, done: task.done, context: task.context });
        }
        if !entries.is_empty() {
            self.append_as_leader(entries, step);
            step.push(Effect::Accepted(accepted_tasks));
        }
    }

    /// Returns the reason why the node cannot accept proposals, or `None` if it can.
    ///
    /// The log is *full* if its in-memory entries exceed their size limit or the disk is full.
    /// Rejecting proposals then provides backpressure.
    pub(super) fn proposal_rejection_reason(&self) -> Option<Reason> {
        match self.role {
            // `halt` is set if the state machine has stopped applying entries after an error.
            Role::Leader if self.health.halt.is_some() => self.halt_reason(),
            Role::Leader if self.is_log_full() => Some(self.log_full_reason()),
            Role::Leader => None,
            Role::Transferring => Some(Reason::TransferInProgress),
            Role::ShuttingDown | Role::Shutdown => Some(Reason::ShuttingDown(self.id().clone())),
            _ => Some(Reason::NotLeader),
        }
    }
}

/// Returns the effect that rejects `task`. The effect owns the whole task, so that the
/// application's destructors run later, outside the node lock.
fn rejection_effect(task: ProposedTask, reason: Reason) -> Effect {
    Effect::Rejected { task, reason }
}
