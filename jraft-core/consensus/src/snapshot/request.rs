//! Handles requests for a snapshot: for a backup, for a transfer to a peer, and at shutdown.
//!
//! A request is served by an existing snapshot if possible. Otherwise it waits for the running job
//! or starts one, and is handled again when that job has ended.

use std::time::Duration;

use jraft_spi::{LogId, LogIndex};

use super::checkpoint::{KeptSnapshot, SnapshotKind};
use super::{SnapshotPurpose, SnapshotRequest};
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
            SnapshotPurpose::Transfer(sent) => {
                self.start_snapshot_transfer(sent, self.sendable_snapshot(), applied, step)
            }
            SnapshotPurpose::Stream(sent, last) => {
                let captured = self.can_continue_from(*last).then_some(*last);
                self.start_snapshot_transfer(sent, captured, applied, step)
            }
            SnapshotPurpose::Shutdown => self.final_checkpoint(applied),
        };
        if let Some(result) = result.transpose() {
            step.push(Effect::RespondSnapshot { responder, result });
            return;
        }

        if self.snapshots.is_idle() {
            match purpose {
                SnapshotPurpose::Backup => self.save_snapshot(SnapshotKind::Full, step),
                SnapshotPurpose::Transfer(_) => self.save_snapshot_for_transfer(step),
                SnapshotPurpose::Stream(..) => unreachable!("a stream needs no save"),
                SnapshotPurpose::Shutdown => self.save_snapshot(SnapshotKind::Checkpoint, step),
            }
        }
        // A save can take long, so forget the callers that have stopped waiting for it.
        self.snapshots.requests.retain(|request| !request.responder.0.is_closed());
        self.snapshots.requests.push(SnapshotRequest { purpose, applied, responder });
    }

    /// Keeps the latest full snapshot as the backup and returns it, if it covers `applied`.
    fn keep_backup(&mut self, applied: LogIndex, step: &mut Step) -> Result<Option<LogId>, Reason> {
        self.check_saves_allowed()?;
        if self.snapshots.is_installing() {
            return Err(Reason::InstallingSnapshot);
        }
        if !self.snapshots.can_capture(applied) {
            return Err(Reason::Replaying);
        }
        let last = self.snapshots.last_full();
        // A running job may already have replaced that snapshot.
        if last.index < applied || !self.snapshots.is_idle() {
            return Ok(None);
        }
        Ok(Some(self.keep_latest_as_backup(step)))
    }

    fn keep_latest_as_backup(&mut self, step: &mut Step) -> LogId {
        let last = self.snapshots.last_full();
        self.snapshots.backup = Some(KeptSnapshot { last, keep_until: step.now + KEEP_BACKUP });
        step.push(Effect::Snapshot(JobId::default(), SnapshotWork::KeepBackup));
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

    /// Returns the latest checkpoint, unless a newer one can be saved at once. A shutdown does not
    /// wait for another job.
    fn final_checkpoint(&self, applied: LogIndex) -> Result<Option<LogId>, Reason> {
        self.check_saves_allowed()?;
        let snapshots = &self.snapshots;
        let is_due = snapshots.checkpoints.as_ref().is_some_and(|state| state.is_due);
        let is_current = applied <= snapshots.last.index && !is_due;
        let can_save = snapshots.is_idle() && snapshots.can_capture(applied);
        Ok((is_current || !can_save).then_some(snapshots.last))
    }

    fn check_saves_allowed(&self) -> Result<(), Reason> {
        if let Some(reason) = self.halt_reason().or_else(|| self.lost_database_reason()) {
            return Err(reason);
        }
        self.check_active()?;
        if self.snapshots.supported { Ok(()) } else { Err(Reason::SnapshotsUnsupported) }
    }

    /// Handles the waiting requests again, after a snapshot of this kind was saved.
    pub(super) fn retry_snapshot_requests(&mut self, saved: SnapshotKind, step: &mut Step) {
        for request in std::mem::take(&mut self.snapshots.requests) {
            let SnapshotRequest { purpose, applied, responder } = request;
            // A later checkpoint may exist by now, but a backup only needs to cover its request.
            let is_covered =
                saved == SnapshotKind::Full && applied <= self.snapshots.last_full().index;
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

    /// Fails the transfers that wait for a save. The other callers keep waiting.
    pub(super) fn reject_transfer_requests(&mut self, reason: &Reason, step: &mut Step) {
        let is_transfer =
            |request: &mut SnapshotRequest| matches!(request.purpose, SnapshotPurpose::Transfer(_));
        for SnapshotRequest { responder, .. } in self.snapshots.requests.extract_if(.., is_transfer)
        {
            step.push(Effect::RespondSnapshot { responder, result: Err(reason.clone()) });
        }
    }

    pub(super) fn reject_snapshot_requests(&mut self, reason: &Reason, step: &mut Step) {
        for SnapshotRequest { responder, .. } in std::mem::take(&mut self.snapshots.requests) {
            step.push(Effect::RespondSnapshot { responder, result: Err(reason.clone()) });
        }
    }
}
