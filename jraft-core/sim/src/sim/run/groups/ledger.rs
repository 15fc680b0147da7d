//! The application of a run with several groups, and the checks of its commands and replies.
//!
//! The state is the number of applied commands, so each reply names a position in the group's
//! order of commands. The history is linearizable if no reply precedes one that a client had
//! received before the operation started.

use std::sync::Arc;

use jraft_core::{App, ApplyContext, LogId};
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};

use crate::sim::rng::KeyedRng;
use crate::sim::world::World;

/// A command, and the group to which it was proposed.
#[derive(Serialize, Deserialize)]
pub(super) struct Command {
    group: usize,
    /// The number of earlier proposals to the group.
    id: usize,
    padding: String,
}

/// A state that depends on every command that was applied, and on their order.
#[derive(Default, Serialize, Deserialize)]
pub(super) struct Ledger {
    group: usize,
    pub(super) count: usize,
    last: Applied,
    /// The padding of the last command, which varies the size of snapshots.
    padding: String,
    /// The entry that is being applied.
    entry: LogId,
    /// The group's history, and the node that runs this state machine.
    #[serde(skip)]
    observer: Option<(Arc<History>, usize)>,
}

/// An applied command, and the hash of the resulting state.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
struct Applied {
    id: usize,
    entry: LogId,
    hash: u64,
}

impl Ledger {
    pub(super) fn new(history: &Arc<History>, node: usize) -> Self {
        let observer = Some((Arc::clone(history), node));
        Self { group: history.group, observer, ..Self::default() }
    }
}

impl App for Ledger {
    type Command = Command;
    type Reply = usize;

    fn apply(&mut self, Command { group, id, padding }: Command) -> usize {
        let hash = KeyedRng::new(self.last.hash, id as u64).with(padding.len() as u64).number();
        self.last = Applied { id, entry: self.entry, hash };
        (self.count, self.padding) = (self.count + 1, padding);
        if let Some((history, node)) = &self.observer {
            history.check(*node, |order| order.on_applied(group, self.count, self.last));
            history.block_if_stalled(*node);
        }
        self.count
    }

    fn on_time(&mut self, context: &ApplyContext) {
        self.entry = context.id;
    }

    fn on_restored(&mut self, old: Self) {
        self.observer = old.observer;
        if let Some((history, node)) = &self.observer {
            history.check(*node, |order| order.on_restored(self.group, self.count, self.last));
        }
    }
}

/// What the clients and state machines of one group have done. It outlives all processes.
pub(super) struct History {
    world: Arc<World>,
    group: usize,
    order: Mutex<CommandOrder>,
    /// For each node, whether its state machine blocks after the next command.
    is_stalled: Mutex<Vec<bool>>,
}

impl History {
    pub(super) fn new(world: &Arc<World>, group: usize) -> Arc<Self> {
        let order = Mutex::new(CommandOrder { group, ..CommandOrder::default() });
        let is_stalled = Mutex::new(vec![false; world.nodes.len()]);
        Arc::new(Self { world: Arc::clone(world), group, order, is_stalled })
    }

    /// Returns a new command with `payload` bytes of padding, and its ID.
    pub(super) fn new_command(&self, payload: usize) -> (usize, Command) {
        let id = self.order.lock().propose();
        (id, Command { group: self.group, id, padding: "x".repeat(payload) })
    }

    /// Returns the highest command count that any client has received.
    pub(super) fn acknowledged(&self) -> usize {
        self.order.lock().acknowledged
    }

    /// Returns the number of commands that at least one member has applied.
    pub(super) fn applied(&self) -> usize {
        self.order.lock().applied.len()
    }

    /// Records an event of `node`, and reports the violation that `event` returns.
    pub(super) fn check(
        &self,
        node: usize,
        event: impl FnOnce(&mut CommandOrder) -> Result<(), String>,
    ) {
        let verdict = event(&mut self.order.lock());
        if let Err(violation) = verdict {
            self.world.executor.fail(format!("{violation} (group {}, node {node})", self.group));
        }
    }

    /// Stalls the state machine of `node`, or resumes it.
    pub(super) fn set_stalled(&self, node: usize, is_stalled: bool) {
        self.is_stalled.lock()[node] = is_stalled;
        if !is_stalled {
            self.world.executor.unblock_tasks(node);
        }
    }

    fn block_if_stalled(&self, node: usize) {
        if self.is_stalled.lock()[node] {
            self.world.fault_counts.lock().increment("state machine stall");
            self.world.executor.block_running_task(node);
        }
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Outcome {
    Unknown,
    Rejected,
    Applied,
}

/// The order in which a group has applied its commands.
#[derive(Default)]
pub(super) struct CommandOrder {
    group: usize,
    /// The outcome of each proposal, by command ID.
    outcomes: Vec<Outcome>,
    applied: Vec<Applied>,
    acknowledged: usize,
}

impl CommandOrder {
    fn propose(&mut self) -> usize {
        self.outcomes.push(Outcome::Unknown);
        self.outcomes.len() - 1
    }

    /// Returns the command that raised the count to `count`.
    fn command_at(&self, count: usize) -> Option<Applied> {
        self.applied.get(count.checked_sub(1)?).copied()
    }

    /// Records that a member has applied a command of `group` as its `count`-th command.
    fn on_applied(&mut self, group: usize, count: usize, command: Applied) -> Result<(), String> {
        if group != self.group {
            return Err(format!("group_isolation: applied a command of group {group}"));
        }
        match (self.command_at(count), self.outcomes.get(command.id)) {
            (Some(first), _) if first == command => Ok(()),
            (Some(first), _) => {
                Err(format!("state_machine_safety: command {count} is {command:?}, not {first:?}"))
            }
            (None, Some(Outcome::Unknown)) => {
                self.outcomes[command.id] = Outcome::Applied;
                self.applied.push(command);
                Ok(())
            }
            (None, Some(Outcome::Rejected)) => {
                Err(format!("rejection: applied rejected {command:?}"))
            }
            (None, _) => {
                Err(format!("at_most_once: {command:?} was applied twice or never proposed"))
            }
        }
    }

    /// Checks a snapshot of `group` that contains `count` commands, ending with `last`.
    fn on_restored(&self, group: usize, count: usize, last: Applied) -> Result<(), String> {
        if group != self.group {
            return Err(format!("group_isolation: loaded a snapshot of group {group}"));
        }
        if count > 0 && self.command_at(count) != Some(last) {
            return Err(format!("snapshot_content: a snapshot has {last:?} as command {count}"));
        }
        Ok(())
    }

    /// Records that command `id` was rejected.
    pub(super) fn on_rejected(&mut self, id: usize) -> Result<(), String> {
        match std::mem::replace(&mut self.outcomes[id], Outcome::Rejected) {
            Outcome::Applied => {
                Err(format!("rejection: applied command {id} was reported as rejected"))
            }
            _ => Ok(()),
        }
    }

    /// Records the reply `count` to command `id`. `earlier` is the acknowledged count at the time
    /// of the proposal.
    pub(super) fn on_written(
        &mut self,
        id: usize,
        earlier: usize,
        count: usize,
    ) -> Result<(), String> {
        if self.command_at(count).is_none_or(|command| command.id != id) {
            return Err(format!(
                "linearizability: command {id} got the reply {count} of another command"
            ));
        }
        self.on_read(earlier + 1, count)
    }

    /// Records that a read returned `count`. `earlier` is the acknowledged count at its start.
    pub(super) fn on_read(&mut self, earlier: usize, count: usize) -> Result<(), String> {
        self.acknowledged = self.acknowledged.max(count);
        if count < earlier {
            return Err(format!(
                "linearizability: an operation returned {count}, expected {earlier} or more"
            ));
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn command(id: usize) -> Applied {
        Applied { id, ..Applied::default() }
    }

    /// Returns the order of group 0 with three proposals. The first is applied, and the last is
    /// rejected.
    fn order() -> CommandOrder {
        let mut order = CommandOrder::default();
        let [first, _, last] = [(); 3].map(|()| order.propose());
        order.on_applied(0, 1, command(first)).unwrap();
        order.on_rejected(last).unwrap();
        order
    }

    #[test]
    fn accepts_replays_and_current_replies() {
        let mut order = order();
        order.on_applied(0, 1, command(0)).unwrap();
        order.on_applied(0, 2, command(1)).unwrap();
        order.on_restored(0, 1, command(0)).unwrap();
        order.on_written(/* id */ 1, /* earlier */ 1, /* count */ 2).unwrap();
        order.on_read(/* earlier */ 1, /* count */ 1).unwrap();
        assert_eq!(order.acknowledged, 2);
    }

    #[test]
    fn detects_each_violation() {
        for (verdict, invariant) in [
            (order().on_applied(1, 2, command(1)), "group_isolation:"),
            (order().on_restored(1, 1, command(0)), "group_isolation:"),
            (order().on_applied(0, 1, command(1)), "state_machine_safety:"),
            (order().on_applied(0, 2, command(0)), "at_most_once:"),
            (order().on_applied(0, 2, command(3)), "at_most_once:"),
            (order().on_applied(0, 2, command(2)), "rejection:"),
            (order().on_rejected(0), "rejection:"),
            (order().on_restored(0, 1, command(1)), "snapshot_content:"),
            (order().on_written(/* id */ 1, /* earlier */ 0, /* count */ 1), "linearizability:"),
            (order().on_written(/* id */ 0, /* earlier */ 1, /* count */ 1), "linearizability:"),
            (order().on_read(/* earlier */ 1, /* count */ 0), "linearizability:"),
        ] {
            let violation = verdict.unwrap_err();
            assert!(violation.starts_with(invariant), "expected {invariant}, got {violation}");
        }
    }
}
