//! Handles requests for a snapshot: from the application or an operator, and at shutdown.
//!
//! A request is served by an existing snapshot if possible. Otherwise it waits for the running job
//! or starts one, and is handled again when that job has ended.

use std::time::Duration;

use jraft_spi::{ConfigurationEntry, LogId, LogIndex};

use super::{KeptSnapshot, SnapshotPurpose, SnapshotRequest};
use crate::effect::{Effect, SnapshotResponder, SnapshotWork, Step};
use crate::ids::JobId;
use crate::node_state::NodeState;
use crate::reason::Reason;

/// How long a backup is kept, so that the operator can copy it.
const KEEP_BACKUP: Duration = Duration::from_secs(3600);

impl NodeState {
    /// Handles a request that was made when the applied index was `applied`.
    pub(crate) fn on_snapshot_request(
        &mut self,
        purpose: SnapshotPurpose,
        responder: SnapshotResponder,
        applied: LogIndex,
        step: &mut Step,
    ) {
        // `Ok(None)` means that a snapshot must be saved first.
        let result = match &purpose {
            SnapshotPurpose::Backup => self.keep_backup(applied, step),
            SnapshotPurpose::Shutdown => self.final_snapshot(applied),
        };
        if let Some(result) = result.transpose() {
            step.push(Effect::RespondSnapshot { responder, result });
            return;
        }

        if self.snapshots.is_idle() {
            self.save_snapshot(step);
        }
        // A save can take long, so forget the callers that have stopped waiting for it.
        self.snapshots.requests.retain(|request| !request.responder.0.is_closed());
        self.snapshots.requests.push(SnapshotRequest { purpose, applied, responder });
    }

    /// Returns the ID of the last durable entry, with the configuration at that entry. A backup
    /// that is taken without a quorum ends there.
    pub fn last_durable_entry(&self) -> ConfigurationEntry {
        let index = self.log.durable();
        let id = LogId::new(index, self.log.term_at(index).unwrap_or_default());
        ConfigurationEntry { id, ..ConfigurationEntry::clone(self.log.conf_at(index)) }
    }

    /// Keeps the latest snapshot as the backup and returns it, if it covers `applied`.
    fn keep_backup(&mut self, applied: LogIndex, step: &mut Step) -> Result<Option<LogId>, Reason> {
        self.check_saves_allowed()?;
        if self.snapshots.is_installing() {
            return Err(Reason::InstallingSnapshot);
        }
        if !self.snapshots.can_capture(applied) {
            return Err(Reason::Replaying);
        }
        // A running job may already have replaced the latest snapshot.
        if self.snapshots.last.index < applied || !self.snapshots.is_idle() {
            return Ok(None);
        }
        Ok(Some(self.keep_latest_as_backup(step)))
    }

    fn keep_latest_as_backup(&mut self, step: &mut Step) -> LogId {
        let last = self.snapshots.last;
        // A checkpoint holds no data, so nobody could copy it as a backup.
        if !self.has_database() {
            self.snapshots.backup = Some(KeptSnapshot { last, keep_until: step.now + KEEP_BACKUP });
            step.push(Effect::Snapshot(JobId::default(), SnapshotWork::KeepBackup));
        }
        last
    }

    pub(super) fn release_expired_backup(&mut self, step: &mut Step) {
        if self.snapshots.backup.take_if(|backup| backup.keep_until <= step.now).is_some() {
            step.push(Effect::Snapshot(JobId::default(), SnapshotWork::ReleaseBackup));
        }
    }

    pub(crate) fn keep_backup_for(&mut self, time: Duration, step: &mut Step) {
        if let Some(backup) = &mut self.snapshots.backup {
            backup.keep_until = step.now + time;
        }
        self.release_expired_backup(step);
    }

    /// Returns the latest snapshot or checkpoint, unless a newer one can be saved. A checkpoint
    /// only speeds up the next start, so it does not wait for another job.
    fn final_snapshot(&self, applied: LogIndex) -> Result<Option<LogId>, Reason> {
        self.check_saves_allowed()?;
        let snapshots = &self.snapshots;
        let is_due = snapshots.checkpoints.as_ref().is_some_and(|state| state.is_due);
        let is_current = applied <= snapshots.last.index && !is_due;
        let is_busy =
            if self.has_database() { !snapshots.is_idle() } else { snapshots.is_installing() };
        let can_save = !is_busy && snapshots.can_capture(applied);
        Ok((is_current || !can_save).then_some(snapshots.last))
    }

    fn check_saves_allowed(&self) -> Result<(), Reason> {
        if let Some(reason) = self.halt_reason().or_else(|| self.lost_database_reason()) {
            return Err(reason);
        }
        self.check_active()?;
        if self.snapshots.supported { Ok(()) } else { Err(Reason::SnapshotsUnsupported) }
    }

    /// Handles the waiting requests again, after a snapshot was saved.
    pub(super) fn retry_snapshot_requests(&mut self, step: &mut Step) {
        for request in std::mem::take(&mut self.snapshots.requests) {
            let SnapshotRequest { purpose, applied, responder } = request;
            // The snapshot is complete, so a later halt must not fail the requests that it covers.
            let is_covered = applied <= self.snapshots.last.index;
            if matches!(purpose, SnapshotPurpose::Backup) && is_covered && self.snapshots.is_idle()
            {
                let result = Ok(self.keep_latest_as_backup(step));
                step.push(Effect::RespondSnapshot { responder, result });
            } else {
                let applied = applied.max(self.snapshots.last.index);
                self.on_snapshot_request(purpose, responder, applied, step);
            }
        }
    }

    pub(super) fn reject_snapshot_requests(&mut self, reason: &Reason, step: &mut Step) {
        for SnapshotRequest { responder, .. } in std::mem::take(&mut self.snapshots.requests) {
            step.push(Effect::RespondSnapshot { responder, result: Err(reason.clone()) });
        }
    }
}
