//! The FSM worker's part in running a database: resuming at startup, and persisting it for a
//! checkpoint. `jraft_consensus::snapshot` describes checkpoints.
//!
//! After a restart, the database is usually ahead of the latest checkpoint. The entries in between
//! are *replayed*: they update the library state, but their writes are not stored again.

use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::Arc;

use jraft_consensus::event::Event;
use jraft_spi::{LogId, RaftError, Status, sim_point};

use super::FsmWorker;
use crate::state_machine::{ApplyError, HostedMachine, PendingSync, SaveSnapshot, SnapshotReader};

/// The name of the call in the watchdog's messages.
const SYNC_METHOD: &str = "sync";

impl FsmWorker {
    /// Continues from the latest checkpoint or snapshot, without loading the application's files.
    pub(super) fn resume(&mut self) {
        let handle = self.snapshots.clone().expect("a node with a snapshot must have its storage");
        let snapshot = handle.newest().expect("a node must have a snapshot to resume from");
        let last = snapshot.table().last.clone();
        let reader = SnapshotReader::new(snapshot);
        match self.try_call("resume", |machine| machine.resume(&reader)) {
            Ok(()) => self.continue_after(last),
            Err(error) => {
                let text = format!("cannot resume from the checkpoint at {}: {error}", last.id);
                self.fail(Status::new(RaftError::ESTATEMACHINE, text));
            }
        }
        self.resolve_orphans_and_applied_callbacks();
    }

    /// Returns whether the database already holds the next entry.
    pub(super) fn is_replaying(&self) -> bool {
        self.applied < self.replay_until.id().index
    }

    /// Halts if the log, which has the committed entry `id`, cannot lead to the entry that the
    /// database held at startup. That can happen only if the node has lost its log since.
    pub(super) fn check_replay(&mut self, id: LogId) -> Result<(), Status> {
        let expected = self.replay_until;
        let actual = expected.at(id, self.applied_conf.history_id);
        let is_consistent = match id.index {
            index if index < expected.id().index => id.term <= expected.id().term,
            index if index > self.applied => id == expected.id(),
            // The history ID at an entry is known only once the entry is applied.
            _ => actual.matches(expected),
        };
        if is_consistent {
            return Ok(());
        }

        let cause = format!(
            "the database holds {expected}, but the group's log has {actual}, so they are from \
             different histories"
        );
        let halted = Self::halted_at_entry(id.index, &cause);
        let reason = halted.reason.clone();
        self.halt(halted);
        Err(reason)
    }

    /// Returns a save that persists the database, if there is one, before `save` writes a file.
    pub(super) fn after_sync(&mut self, save: SaveSnapshot) -> SaveSnapshot {
        let Some(sync) = self.prepare_sync() else { return save };
        let inbox = Arc::clone(&self.inbox);
        SaveSnapshot::new(move |writer| {
            sim_point!("before database sync");
            if let Err(error) = run_sync(sync) {
                let status = sync_failure(&error);
                if !error.is_corruption() {
                    inbox.send(Event::Failed(status.clone()));
                }
                return Err(ApplyError::new(status.message().to_owned()));
            }
            sim_point!("after database sync");
            save.run(writer)
        })
    }

    /// Persists the database on this worker. An error other than corruption must stop the node.
    pub(super) fn sync_now(&mut self) -> Result<(), ApplyError> {
        let sync = |machine: &mut dyn HostedMachine| machine.sync().map_or(Ok(()), |sync| sync());
        self.try_call(SYNC_METHOD, sync)
    }

    fn prepare_sync(&mut self) -> Option<PendingSync> {
        match self.try_call(SYNC_METHOD, |machine| Ok(machine.sync())) {
            Ok(sync) => sync,
            Err(panic) => Some(Box::new(|| Err(panic))),
        }
    }
}

fn run_sync(sync: PendingSync) -> Result<(), ApplyError> {
    catch_unwind(AssertUnwindSafe(sync))
        .unwrap_or_else(|panic| Err(ApplyError::from_panic(SYNC_METHOD, &*panic)))
}

/// Returns the error that stops the node after a failed sync. A retry is not safe: a second fsync
/// may succeed although pages were lost.
pub(super) fn sync_failure(error: &ApplyError) -> Status {
    let text = format!("the state machine failed to persist its database: {error}");
    Status::new(RaftError::ESTATEMACHINE, text)
}
