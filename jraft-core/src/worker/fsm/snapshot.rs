//! Captures and loads snapshots on the FSM worker.
//!
//! Corresponds to SOFAJRaft's `FSMCallerImpl#doSnapshotSave` and `doSnapshotLoad`.

use std::sync::Arc;

use jraft_spi::{ConfigurationEntry, LogId, RaftError, Status, sim_point};

use super::{FsmWorker, halted, superseded};
use crate::fsm::SnapshotReader;
use crate::raft::state::effect::SnapshotEvent;
use crate::raft::state::event::Event;
use crate::raft::state::ids::JobId;
use crate::sync::panic_text;
use crate::worker::snapshot::SnapshotCommand;

impl FsmWorker {
    /// Captures the state at the applied index and passes it to the snapshot worker to write.
    pub(super) fn save_snapshot(&mut self, job_id: JobId) {
        // A halted state machine may have partially applied an entry.
        if let Some(status) = self.stop_reason() {
            return self.node.offer(Event::Snapshot(job_id, SnapshotEvent::Failed(status)));
        }
        let last =
            ConfigurationEntry { id: LogId::new(self.applied, self.term), ..self.members.clone() };
        sim_point!("before snapshot capture");
        let captured = self.call("on_snapshot_save", |machine| machine.on_snapshot_save());
        let event = match (captured, &self.snapshots) {
            (Ok(Some(save)), Some(handle)) => {
                return handle.thread.push(SnapshotCommand::Save(job_id, last, save));
            }
            (Ok(_), _) => SnapshotEvent::NotSupported,
            (Err(panic), _) => {
                let text = format!("on_snapshot_save panicked: {}", panic_text(&*panic));
                SnapshotEvent::Failed(Status::new(RaftError::ESTATEMACHINE, text))
            }
        };
        self.node.offer(Event::Snapshot(job_id, event));
    }

    /// Replaces the state with the latest snapshot. Later entries are queued behind this command.
    ///
    /// A halted state machine does not load the snapshot, because that would hide the halt. The
    /// installation still succeeds, so that the node keeps replicating and counts toward the
    /// quorum.
    pub(super) fn load_snapshot(&mut self, job_id: JobId) {
        let newest = self.snapshots.as_ref().and_then(|handle| handle.newest());
        if self.error.is_some() {
            return;
        }
        if self.halted.is_some() {
            return self.node.offer(Event::Snapshot(job_id, SnapshotEvent::Loaded));
        }
        let newest = newest.expect("a snapshot is published before it is loaded");
        let reader = SnapshotReader::new(Arc::clone(&newest));
        let last = newest.table().last.clone();
        assert!(last.id.index > self.applied, "the snapshot must be newer than the applied state");
        sim_point!("before snapshot load");
        let loaded = self.call("on_snapshot_load", |machine| machine.on_snapshot_load(&reader));
        let failure = match loaded {
            Ok(Ok(())) => None,
            Ok(Err(error)) => Some(error.to_string()),
            Err(panic) => Some(format!("panicked: {}", panic_text(&*panic))),
        };
        self.superseded = false;
        if let Some(reason) = failure {
            let cause = format!("cannot load the snapshot up to {}: {reason}", last.id);
            if job_id == JobId::default() {
                self.fail(Status::new(RaftError::ESTATEMACHINE, cause));
            } else {
                // The snapshot is installed, so replication can continue after it.
                self.halt(halted(last.id.index, &cause));
                self.node.offer(Event::Snapshot(job_id, SnapshotEvent::Loaded));
            }
            return self.release_waiting();
        }
        self.abandon_orphans(&superseded(), |id| id.index <= last.id.index);
        self.term = last.id.term;
        let id = last.id;
        self.set_configuration(last);
        self.hasher.begin(id.index);
        self.publish(id.index);
        sim_point!("after snapshot load");
        self.node.offer(Event::Snapshot(job_id, SnapshotEvent::Loaded));
        self.release_waiting();
    }

    /// Returns whether the latest snapshot covers the next entry to apply.
    pub(super) fn is_superseded(&self) -> bool {
        let newest = self.snapshots.as_ref().and_then(|handle| handle.newest());
        newest.is_some_and(|newest| newest.table().last.id.index > self.applied)
    }
}
