//! How the simulated state machine replays the writes that a leader has
//! [evaluated](super::evaluation). Each entry must meet exactly the state on which it was evaluated
//! (`evaluated_state`).

use bytes::Bytes;
use jraft_core::ApplyError;
use jraft_core::sim::EntryWrites;

use super::SimStateMachine;
use super::evaluation::{Change, Origin, Writes};
use crate::app::checker::hash_bytes;
use crate::plan::Callback;
use crate::rng::KeyedRng;
use crate::timeline::columns::LineKind;
use crate::workload::command::Output;

impl SimStateMachine {
    /// Replays the first of `entries` in one transaction, and returns their number.
    pub(super) fn replay_transaction(
        &mut self,
        entries: &[EntryWrites],
    ) -> Result<usize, ApplyError> {
        self.inject_fault()?;
        self.group.block_if_stalled(self.pid, Callback::Apply);
        // A crashed process runs until its current poll returns, but must not affect the checks.
        if !self.group.executor.is_alive(self.pid) {
            return Err(ApplyError::new("the process is dead"));
        }

        let count = self.transaction_len(entries);
        for entry in &entries[..count] {
            self.replay_entry(entry)?;
        }
        self.commit(entries[count - 1].position);
        Ok(count)
    }

    /// Returns how many of `entries` the next transaction stores.
    fn transaction_len(&self, entries: &[EntryWrites]) -> usize {
        // The database of an application is compared after each entry.
        if self.app.is_some() {
            return 1;
        }
        let first = entries[0].context.id.index;
        let rng = KeyedRng::new(self.group.seed, first.0).with(self.pid.node as u64);
        if rng.chance(200) { entries.len().div_ceil(2) } else { entries.len() }
    }

    fn replay_entry(&mut self, entry: &EntryWrites) -> Result<(), ApplyError> {
        let context = entry.context;
        let id = context.id;
        let (writes, rest) = Writes::decode(&entry.writes).map_err(|error| {
            self.fail(&format!("evaluated_state: the writes of {id} are malformed: {error}"))
        })?;
        let actual = Origin::new(&self.machine_state, &context);
        let fingerprint = writes.apply(&mut self.machine_state, &context, entry.writes.clone());
        // These checks come first, because they detect the more specific violations.
        self.observe_applied(fingerprint);
        if actual != writes.origin {
            return Err(self.fail(&format!(
                "evaluated_state: an entry that was evaluated for {:?} is replayed with {actual:?}",
                writes.origin
            )));
        }

        let request = match &writes.change {
            Change::Command(command, output) => Some((command.number, *output)),
            Change::App { number, reply, .. } => Some((*number, Output::App(hash_bytes(reply)))),
            Change::Time | Change::Migration => None,
        };
        if let Some((number, output)) = request {
            self.record_applied(number, id, output);
        }
        self.observe_time(id, context.time, request.map(|(number, _)| number));
        self.replay_app(entry, rest, &writes.change)
    }

    /// Passes its part of `entry` to the application under test, if there is one.
    ///
    /// It also receives an entry for which it has no writes, because its database must store the
    /// same positions as the simulated one.
    fn replay_app(
        &mut self,
        entry: &EntryWrites,
        writes: Bytes,
        change: &Change,
    ) -> Result<(), ApplyError> {
        let (Some(app), Some(checker)) = (&mut self.app, self.group.app_checker.get()) else {
            return Ok(());
        };
        let index = entry.context.id.index;
        let reply = match change {
            Change::App { reply, .. } => Some(&reply[..]),
            _ => None,
        };
        let result =
            checker.replay_writes(&mut **app, EntryWrites { writes, ..entry.clone() }, reply);

        let display = checker.spec().display;
        let describe = || match change {
            Change::App { command, reply, .. } => {
                format!("entry {index}: {} → {}", display(command), display(reply))
            }
            Change::Migration => {
                format!("entry {index}: migration to version {}", entry.context.version)
            }
            Change::Command(..) | Change::Time => format!("entry {index}: time passes"),
        };
        match result {
            Ok(hash) => {
                self.record_event(LineKind::Applied(index), describe);
                self.machine_state.app_state.hash = hash;
                Ok(())
            }
            Err(error) => {
                self.record_event(LineKind::Violation, || {
                    format!("violation after {}", describe())
                });
                self.group.fail(format!("{error}, after {} ({})", describe(), self.describe()));
                Err(ApplyError::new(error))
            }
        }
    }
}
