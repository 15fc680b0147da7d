//! The FSM worker's part in running a state machine whose state is on disk: resuming at startup,
//! and capturing checkpoints. `jraft_consensus::snapshot` describes checkpoints.
//!
//! After a restart, the database is usually ahead of the latest checkpoint. The entries in between
//! are *replayed*: they update the library state, but are not passed to the application again.

use std::sync::Arc;

use jraft_consensus::event::Event;
use jraft_spi::{LogId, RaftError, Status, sim_point};

use super::FsmWorker;
use crate::state_machine::{ApplyError, SaveSnapshot, SnapshotReader, SyncState};

impl FsmWorker {
    /// Continues from the latest checkpoint or snapshot, without loading the application's files.
    pub(super) fn resume(&mut self) {
        let handle = self.snapshots.clone().expect("a node with a snapshot must have its storage");
        let snapshot = handle.newest().expect("a node must have a snapshot to resume from");
        let last = snapshot.table().last.clone();
        let reader = SnapshotReader::new(snapshot, self.positions.of_snapshot(&last));
        match self.try_call("on_open", |machine| machine.load_library_state(&reader)) {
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
        let actual = self.positions.of_entry(id);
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

    /// Captures a checkpoint. The returned closure persists the database before it writes a file.
    pub(super) fn capture_checkpoint(&mut self) -> SaveSnapshot {
        let sync = self.try_call("on_sync", |machine| Ok(machine.on_sync()));
        let library_state = self.machine.save_library_state();
        let position = self.positions.stored.get();
        let inbox = Arc::clone(&self.inbox);
        SaveSnapshot::new(move |writer| {
            sim_point!("before database sync");
            if let Err(error) = sync.and_then(SyncState::run) {
                let status = sync_failure(&error);
                inbox.send(Event::Failed(status.clone()));
                return Err(ApplyError::new(status.message().to_owned()));
            }
            sim_point!("after database sync");
            writer.write_checkpoint_file(position)?;
            match library_state {
                Some(save) => save.run(writer),
                None => Ok(()),
            }
        })
    }
}

/// Returns the error that stops the node after a failed sync. A retry is not safe: a second fsync
/// may succeed although pages were lost.
pub(super) fn sync_failure(error: &ApplyError) -> Status {
    let text = format!("the state machine failed to persist its database: {error}");
    Status::new(RaftError::ESTATEMACHINE, text)
}
