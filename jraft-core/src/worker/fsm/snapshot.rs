//! Captures and loads snapshots on the FSM worker.
//!
//! Corresponds to SOFAJRaft's `FSMCallerImpl#doSnapshotSave` and `doSnapshotLoad`.
//!
//! *Orphans* are tasks that were still uncommitted when this node stepped down as leader. If a
//! loaded snapshot covers an orphan's log index, the node cannot determine which entry was
//! committed at that index, so the orphan's outcome is unknown.

use std::sync::Arc;

use jraft_consensus::effect::SnapshotEvent;
use jraft_consensus::event::Event;
use jraft_consensus::ids::JobId;
use jraft_spi::message::StartMethod;
use jraft_spi::snapshot::SnapshotFiles;
use jraft_spi::{ConfigurationEntry, LogId, RaftError, Status, sim_point};

use super::database::sync_failure;
use super::{FsmWorker, replaced_by_snapshot_status};
use super::{LOAD_METHOD, SAVE_METHOD};
use crate::state_machine::log_file::{LOG_FILE, LogFile};
use crate::state_machine::{ApplyError, Position, SnapshotReader};
use crate::sync::panic_text;
use crate::worker::snapshot::SnapshotCommand;
use crate::worker::snapshot::load::LoadedSnapshot;

impl FsmWorker {
    /// Captures the state at the applied index, and passes it to the snapshot worker, which writes
    /// it.
    pub(super) fn save_snapshot(&mut self, job_id: JobId) {
        // Do not save after a halt or failure: the state may contain a partially applied entry.
        if let Some(status) = self.stop_reason() {
            self.inbox.send(Event::Snapshot(job_id, SnapshotEvent::Failed(status)));
            return;
        }
        assert!(!self.is_replaying(), "the database must not be ahead of the applied index");
        assert!(!self.is_database_discarded, "an incomplete database must not be saved");
        let last = self.last_applied();
        sim_point!("before snapshot capture");
        let result = self.call(SAVE_METHOD, |machine| machine.save_snapshot());
        let result = result.map(|save| save.map(|save| self.after_sync(save)));

        let failed = |text| SnapshotEvent::Failed(Status::new(RaftError::ESTATEMACHINE, text));
        let event = match (result, &self.snapshots) {
            (Ok(Some(save)), Some(handle)) => {
                handle.thread.push(SnapshotCommand::Save(job_id, last, save));
                return;
            }
            (Ok(_), _) => SnapshotEvent::NotSupported,
            (Err(panic), _) => {
                failed(format!("on_snapshot_save panicked: {}", panic_text(&*panic)))
            }
        };
        self.inbox.send(Event::Snapshot(job_id, event));
    }

    /// Returns the ID of the last applied entry, with the configuration at that entry.
    pub(super) fn last_applied(&self) -> ConfigurationEntry {
        ConfigurationEntry { id: LogId::new(self.applied, self.term), ..self.applied_conf.clone() }
    }

    /// Replaces the state with the latest snapshot. The entries that follow the snapshot are
    /// applied afterwards, because they are behind this command in the worker's queue.
    ///
    /// If the state machine does not [accept](Self::accepts_snapshot) the snapshot, the
    /// installation still succeeds, so that the node keeps replicating and counts toward the
    /// quorum.
    pub(super) fn load_snapshot(&mut self, job_id: JobId) {
        let snapshot = self
            .snapshots
            .clone()
            .and_then(|worker| Some(Arc::new(LoadedSnapshot { files: worker.newest()?, worker })));
        // `error` is set once the whole node has failed or shut down.
        if self.error.is_some() {
            return;
        }
        if !self.accepts_snapshot() {
            self.inbox.send(Event::Snapshot(job_id, SnapshotEvent::Loaded));
            return;
        }

        let snapshot = snapshot.expect("a snapshot must be published before it is loaded");
        // `table()` is the snapshot's metadata. Its `last` field holds the ID of the last included
        // entry, and the configuration at that entry.
        let last = snapshot.table().last.clone();
        assert!(last.id.index > self.applied, "the snapshot must be newer than the applied state");
        let reader = SnapshotReader::new(snapshot);
        sim_point!("before snapshot load");
        let result = self.replace_state(&reader);
        self.log_replaced_by_snapshot = false;
        if let Err(error) = result {
            self.on_load_failed(job_id, last.id, &error.to_string());
            return;
        }
        // An imported database has no files from which a restart could load it again.
        if std::mem::take(&mut self.is_database_discarded)
            && let Err(error) = self.sync_now()
        {
            self.fail(sync_failure(&error));
            self.resolve_orphans_and_applied_callbacks();
            return;
        }

        // Complete the orphans that the snapshot covers, with an unknown outcome.
        self.abandon_orphans(&replaced_by_snapshot_status(), |id| id.index <= last.id.index);
        self.replay_until = Position::NONE;
        self.continue_after(last);
        self.loaded = self.applied;
        self.is_replaceable = false;
        if self.halted.take().is_some() || self.machine.start_method() == StartMethod::Stored {
            self.inbox.send(Event::StateReplaced);
        }
        sim_point!("after snapshot load");
        self.inbox.send(Event::Snapshot(job_id, SnapshotEvent::Loaded));
        self.resolve_orphans_and_applied_callbacks();
    }

    /// Returns whether a snapshot may replace the state. After a halt, that would hide the error
    /// from the operator, unless the database is corrupt or a diverged state has been set aside.
    pub(super) fn accepts_snapshot(&self) -> bool {
        self.halted.is_none() || self.is_replaceable || self.machine.corruption().is_some()
    }

    fn replace_state(&mut self, snapshot: &SnapshotReader) -> Result<(), ApplyError> {
        let result = self.call(LOAD_METHOD, |machine| {
            if snapshot.has_file(LOG_FILE) {
                machine.load_with_log(snapshot, LogFile::open(snapshot)?)
            } else {
                machine.load_snapshot(snapshot)
            }
        });
        result.map_err(|panic| format!("panicked: {}", panic_text(&*panic)))?
    }

    /// Fails the node or halts the state machine, which could not load the snapshot up to `last`.
    pub(super) fn on_load_failed(&mut self, job_id: JobId, last: LogId, reason: &str) {
        let cause = format!("cannot load the snapshot up to {last}: {reason}");
        if job_id == JobId::default() {
            // The default job ID marks the load at startup, so the node fails to start.
            self.fail(Status::new(RaftError::ESTATEMACHINE, cause));
        } else {
            // The snapshot came from the leader and is already stored. The state machine halts, but
            // the node keeps replicating the entries that follow the snapshot.
            self.halt(Self::halted_at_entry(last.index, &cause));
            self.inbox.send(Event::Snapshot(job_id, SnapshotEvent::Loaded));
        }
        self.resolve_orphans_and_applied_callbacks();
    }

    /// Marks everything up to the end of a snapshot as applied.
    pub(super) fn continue_after(&mut self, last: ConfigurationEntry) {
        self.term = last.id.term;
        let id = last.id;
        self.set_configuration(last);
        // The running hash of the applied entries starts again after the snapshot.
        self.hasher.restart(id.index);
        self.publish_applied(id.index);
    }

    /// Returns whether the latest snapshot covers the next entry to apply, according to the last
    /// included log ID in the snapshot's metadata (`table`).
    pub(super) fn is_log_replaced_by_snapshot(&self) -> bool {
        let snapshot = self.snapshots.as_ref().and_then(|handle| handle.newest());
        snapshot.is_some_and(|snapshot| snapshot.table().last.id.index > self.applied)
    }
}
