//! Taking tasks into the log of a leader (`NodeImpl#executeApplyingTasks`).

use jraft_spi::{LogEntry, LogId};

use crate::closure::{AcceptedTask, Task};
use crate::node_status::Role;
use crate::raft::state::effect::{Effect, Step};
use crate::raft::state::log::Filling;
use crate::raft::state::node_state::NodeState;
use crate::raft::state::reason::Reason;

impl NodeState {
    /// One batch of tasks, in the order in which they were given. They are on their way to the disk and to the peers
    /// at the end of the turn.
    pub(crate) fn on_apply(&mut self, tasks: &mut Vec<Task>, step: &mut Step) {
        if let Some(why) = self.refusal() {
            return step.effects.extend(tasks.drain(..).map(|task| refused(task, why.clone())));
        }
        // What fits into one request stays one batch, on the disk and on the way to every peer.
        let limit = self.leadership.as_ref().expect("a leader has one").batch_limit();
        let mut filling = Filling::new(limit);
        let mut id = LogId::new(self.log.last().index, self.term);
        let mut entries = Vec::new();
        let mut accepted = Vec::with_capacity(tasks.len());
        let mut full = None;
        for task in tasks.drain(..) {
            if let Some(why) = &full {
                step.push(refused(task, Reason::clone(why)));
                continue;
            }
            if let Some(expected) = task.expected_term.filter(|&expected| expected != self.term) {
                step.push(refused(task, Reason::OtherTerm { expected, current: self.term }));
                continue;
            }
            id.index = id.index.next();
            let mut entry = LogEntry::data(id, task.data);
            entry.checksum = task.data_checksum.map(|data| entry.checksum_with(data));
            if !filling.takes(&entry) {
                self.append_own(std::mem::take(&mut entries), step);
                full = self.is_log_full().then(|| self.log_is_full());
                filling = Filling::new(limit);
                filling.takes(&entry);
            }
            entries.push(entry);
            accepted.push(AcceptedTask { id, done: task.done, context: task.context });
        }
        if !entries.is_empty() {
            self.append_own(entries, step);
            step.push(Effect::Accepted(accepted));
        }
    }

    /// Why no task can be taken at the moment.
    fn refusal(&self) -> Option<Reason> {
        match self.role {
            Role::Leader if self.health.halt.is_some() => self.why_halted(),
            Role::Leader if self.is_log_full() => Some(self.log_is_full()),
            Role::Leader => None,
            Role::Transferring => Some(Reason::HandingOver),
            Role::Shutting | Role::Shutdown => Some(Reason::ShuttingDown(self.id().clone())),
            _ => Some(Reason::NotLeader),
        }
    }
}

/// The whole task: destructors of the application must not run inside a decision.
fn refused(task: Task, why: Reason) -> Effect {
    Effect::Refused { task, why }
}
