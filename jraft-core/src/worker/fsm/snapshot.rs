//! Snapshots on the lane of the state machine: it captures its state, or replaces it (`FSMCallerImpl#doSnapshotSave`, `doSnapshotLoad`).

use std::sync::Arc;

use jraft_spi::{ConfigurationEntry, LogId, RaftError, Status, sim_point};

use super::{FsmWorker, halted, overtaken};
use crate::fsm::SnapshotReader;
use crate::raft::state::effect::SnapshotEvent;
use crate::raft::state::event::Event;
use crate::raft::state::ids::JobId;
use crate::sync::panic_text;
use crate::worker::snapshot::SnapshotCommand;

impl FsmWorker {
    /// Captures the state after the last applied entry. The snapshot lane writes it down.
    pub(super) fn save_snapshot(&mut self, number: JobId) {
        // A halted state machine may have applied a part of an entry.
        if let Some(status) = self.end_of_work() {
            return self.node.offer(Event::Snapshot(number, SnapshotEvent::Failed(status)));
        }
        let last =
            ConfigurationEntry { id: LogId::new(self.applied, self.term), ..self.members.clone() };
        sim_point!("before snapshot capture");
        let captured = self.call("on_snapshot_save", |machine| machine.on_snapshot_save());
        let news = match (captured, &self.snapshots) {
            (Ok(Some(save)), Some(lane)) => {
                return lane.lane.push(SnapshotCommand::Save(number, last, save));
            }
            (Ok(_), _) => SnapshotEvent::NotSupported,
            (Err(panic), _) => {
                let text = format!("on_snapshot_save panicked: {}", panic_text(&*panic));
                SnapshotEvent::Failed(Status::new(RaftError::ESTATEMACHINE, text))
            }
        };
        self.node.offer(Event::Snapshot(number, news));
    }

    /// Replaces the state by the newest snapshot. Everything that was committed after its end comes behind this.
    ///
    /// A halted state machine does not load it, because that would hide the halt. The installation
    /// still succeeds, so that the node keeps replicating and counts for the quorum.
    pub(super) fn load_snapshot(&mut self, number: JobId) {
        let newest = self.snapshots.as_ref().and_then(|lane| lane.newest());
        if self.error.is_some() {
            return;
        }
        if self.halted.is_some() {
            return self.node.offer(Event::Snapshot(number, SnapshotEvent::Loaded));
        }
        let newest = newest.expect("a node loads a snapshot that it has");
        let reader = SnapshotReader::new(Arc::clone(&newest));
        let last = newest.table().last.clone();
        assert!(last.id.index > self.applied, "a snapshot replaces an older state");
        sim_point!("before snapshot load");
        let loaded = self.call("on_snapshot_load", |machine| machine.on_snapshot_load(&reader));
        let failure = match loaded {
            Ok(Ok(())) => None,
            Ok(Err(error)) => Some(error.to_string()),
            Err(panic) => Some(format!("it panicked: {}", panic_text(&*panic))),
        };
        self.overtaken = false;
        if let Some(why) = failure {
            let cause = format!("it cannot load the snapshot up to {}: {why}", last.id);
            if number == JobId::default() {
                self.fail(Status::new(RaftError::ESTATEMACHINE, cause));
            } else {
                // The node has the snapshot, and the log goes on behind it.
                self.halt(halted(last.id.index, &cause));
                self.node.offer(Event::Snapshot(number, SnapshotEvent::Loaded));
            }
            return self.release_waiting();
        }
        self.give_up_orphans(&overtaken(), |id| id.index <= last.id.index);
        self.term = last.id.term;
        let id = last.id;
        self.take_members(last);
        self.adder.begin(id.index);
        self.publish(id.index);
        sim_point!("after snapshot load");
        self.node.offer(Event::Snapshot(number, SnapshotEvent::Loaded));
        self.release_waiting();
    }

    /// Whether a newer snapshot replaces the entries that come next.
    pub(super) fn is_overtaken(&self) -> bool {
        let newest = self.snapshots.as_ref().and_then(|lane| lane.newest());
        newest.is_some_and(|newest| newest.table().last.id.index > self.applied)
    }
}
