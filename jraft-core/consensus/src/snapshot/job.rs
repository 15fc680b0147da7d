//! Runs snapshot jobs: saves a snapshot, or installs one from the leader.
//!
//! The stages are described in the [parent module](super). Corresponds to `SnapshotExecutorImpl` in
//! SOFAJRaft.

use std::time::Duration;

use jraft_spi::env::MonoTime;
use jraft_spi::message::{InstallSnapshotRequest, InstallSnapshotResponse, RaftResponse};
use jraft_spi::{ConfigurationEntry, Endpoint, LogId, LogIndex, RaftError, Status, Term};

use super::{Install, InterruptedInstall, Job, Stage};
use crate::effect::{Effect, LogChange, ReplyTo, SnapshotEvent, SnapshotWork, Step, Write};
use crate::ids::{JobId, WriteId};
use crate::log_event::LogEvent;
use crate::node_state::NodeState;
use crate::reason::Reason;
use crate::replication::deferred::Deferred;

/// Validates an InstallSnapshot request before it is queued.
///
/// # Errors
///
/// Returns `EINVAL` if the snapshot's last term exceeds the leader's term. After installing it, the
/// node would fail to restart, because its log would be newer than its term.
pub fn validate_install_snapshot(request: &InstallSnapshotRequest) -> Result<(), Status> {
    // `request.last` holds the ID of the snapshot's last entry, and the configuration at that
    // entry.
    let last = request.last.id;
    let term = request.term;
    if last.term <= term {
        return Ok(());
    }
    let last_term = last.term;
    let message = format!("the snapshot's last term {last_term} exceeds the leader's term {term}");
    Err(Status::new(RaftError::EINVAL, message))
}

impl NodeState {
    /// Starts to save a snapshot, which is a checkpoint if the state is in a database.
    pub(crate) fn save_snapshot(&mut self, step: &mut Step) {
        let job_id = self.snapshots.start_job(/* install */ None, step.now);
        step.push(Effect::SaveSnapshot(job_id));
    }

    fn complete_save(&mut self, last: LogId, step: &mut Step) {
        self.snapshots.finish_job(step.now);
        step.record(if self.has_database() {
            LogEvent::CheckpointSaved(last)
        } else {
            LogEvent::SnapshotSaved(last)
        });
        self.retry_snapshot_requests(step);
    }

    /// Advances the current job. Events of earlier jobs are ignored.
    pub(crate) fn on_snapshot_event(
        &mut self,
        job_id: JobId,
        event: SnapshotEvent,
        step: &mut Step,
    ) {
        if !self.role.is_active() {
            return;
        }
        let Some(job) = self.snapshots.current_job(job_id) else { return };
        match event {
            SnapshotEvent::ReadyToImport => self.on_ready_to_import(job_id, step),
            SnapshotEvent::Written(last_index) => {
                job.stage = Stage::Publishing;
                let is_install = job.is_install();
                if is_install && !self.is_beyond_commit(last_index) {
                    // While the snapshot was being fetched, this node committed all the entries
                    // that it covers, so the snapshot is no longer needed.
                    step.push(Effect::Snapshot(job_id, SnapshotWork::Discard));
                    self.complete_install(step);
                    return;
                }
                // An installed snapshot may be published once the node's term is durable, and a
                // saved one once its entries are. Wait only for that write: on a full disk, later
                // writes may be blocked until this snapshot lets compaction free some space.
                let write_id = if is_install {
                    self.write_id_before_install()
                } else {
                    self.log.write_id_for(last_index)
                };
                let deferred = Deferred::PublishSnapshot { job_id, is_from_leader: is_install };
                self.defer_until_persisted(write_id, deferred, step);
            }
            SnapshotEvent::Published { last, bytes } => self.on_published(last, bytes, step),
            SnapshotEvent::Loaded => self.complete_install(step),
            SnapshotEvent::SetAside(result) => {
                self.snapshots.job = None;
                self.on_state_set_aside(job_id, result, step);
                self.retry_snapshot_requests(step);
            }
            SnapshotEvent::NotSupported => {
                self.snapshots.supported = false;
                self.on_snapshot_failed(Reason::SnapshotsUnsupported, step);
            }
            SnapshotEvent::Failed(status) => {
                self.on_snapshot_failed(Reason::SnapshotFailed(status), step)
            }
        }
    }

    /// Returns the write that must be durable before a snapshot from the leader is published. There
    /// is only one install marker, so an earlier install must no longer need it.
    fn write_id_before_install(&self) -> WriteId {
        let writes = &self.persist.writes;
        writes.meta_write_id().max(writes.install_marker_write_id())
    }

    /// Continues the job after its snapshot is published, which makes it the latest snapshot on
    /// disk. A save is then complete. An install still adjusts the log and loads the snapshot.
    fn on_published(&mut self, last: ConfigurationEntry, bytes: u64, step: &mut Step) {
        let id = last.id;
        self.snapshots.push(id, bytes);
        self.snapshots.last_completed_at = step.now;
        self.snapshots.no_save_before = step.now;
        let Some(job) = &mut self.snapshots.job else { return };
        let Some(install) = &job.install else {
            self.complete_save(id, step);
            return;
        };
        if let Some(checkpoints) = &mut self.snapshots.checkpoints {
            checkpoints.is_due = !install.is_imported;
        }

        let job_id = job.job_id;
        job.stage = Stage::Loading;
        let needs_loading = self.is_beyond_commit(id.index);
        self.align_log_with_snapshot(last, step);
        // A marker on disk identifies an unfinished install after a crash. It can be cleared once
        // the log changes are durable.
        self.defer_until_persisted(
            self.persist.writes.last_write_id(),
            Deferred::ClearInstallMarker(job_id),
            step,
        );

        if needs_loading {
            // The snapshot replaces the database, even one that is further ahead.
            if let Some(checkpoints) = &mut self.snapshots.checkpoints {
                checkpoints.replay_until = LogId::NONE;
            }
            self.on_replacement_published(id.index, step.now);
            step.push(Effect::LoadSnapshot(job_id));
        } else {
            self.complete_install(step);
        }
    }

    /// Returns whether a snapshot that ends at `last` includes entries not yet committed locally.
    fn is_beyond_commit(&self, last: LogIndex) -> bool {
        last > self.committed()
    }

    /// Adjusts the log so that it follows an installed snapshot without a gap. Later entries are
    /// retained only if the log contains the snapshot's last entry.
    fn align_log_with_snapshot(&mut self, last: ConfigurationEntry, step: &mut Step) {
        let id = last.id;
        let is_log_retained = self.log.install_snapshot(id, last);
        if !is_log_retained {
            self.persist_log_change(Write::Log(LogChange::Reset(id.index.next())), id.index, step);
        }
        self.activate_latest_conf(step);
        self.adopt_committed_history_id();
        self.adopt_committed_membership(step);
    }

    /// Completes a snapshot install that a crash interrupted.
    pub(crate) fn finish_interrupted_install(&mut self, step: &mut Step) {
        let Some(install) = self.snapshots.interrupted_install.take() else { return };
        if install == InterruptedInstall::LogNeedsReset {
            let last_index = self.log.last().index;
            self.persist_log_change(
                Write::Log(LogChange::Reset(last_index.next())),
                last_index,
                step,
            );
        }
        // The job that began the install ended with the crash, so the job ID is a placeholder.
        // The install marker is the record on disk that an install is unfinished.
        let deferred = Deferred::ClearInstallMarker(JobId::default());
        self.defer_until_persisted(self.persist.writes.last_write_id(), deferred, step);
    }

    fn on_snapshot_failed(&mut self, reason: Reason, step: &mut Step) {
        step.record(LogEvent::SnapshotFailed(reason.status()));
        let job = self.snapshots.job.take();
        // The leader decides when to repeat an install. It must not delay this node's saves, which
        // a peer needs at once if this node becomes the leader.
        if let Some(install) = job.and_then(|job| job.install) {
            self.on_install_failed(&reason.status(), step.now);
            step.reject(install.reply, reason);
            return;
        }

        self.snapshots.no_save_before = step.now + SNAPSHOT_RETRY_DELAY;
        self.reject_snapshot_requests(&reason, step);
    }

    /// Handles InstallSnapshot. The checks and their order follow SOFAJRaft.
    pub(crate) fn on_install_snapshot(
        &mut self,
        request: InstallSnapshotRequest,
        reply: ReplyTo,
        arrived_at: MonoTime,
        step: &mut Step,
    ) {
        if let Err(reason) = self.check_leader_history(&request.server, request.history_id, step) {
            step.reject(reply, reason);
            return;
        }
        // `check_step_down` makes this node follow the sender. It returns `false` if the node
        // already knows another leader in that term.
        if request.term < self.term || !self.check_step_down(request.term, &request.server, step) {
            self.respond_to_install(reply, /* success */ false, step);
            return;
        }

        self.on_leader_contact(request.history_id, arrived_at, step.now);
        if request.is_reservation {
            self.on_reservation(request.uri.endpoint, reply, step);
            return;
        }

        let last = request.last.id;
        if last.index <= self.committed()
            && self.log.term_at(last.index).is_some_and(|local_term| local_term != last.term)
        {
            self.on_log_divergence(&request.server, last.index, reply, step);
            return;
        }
        // A retry must not be acknowledged before the database has persisted the snapshot.
        let is_importing = self.has_database() && self.snapshots.is_installing();
        if !self.needs_snapshot_at(last) && !is_importing {
            let deferred = Deferred::AcknowledgeInstall { term: self.term, reply };
            self.defer_until_persisted(self.persist.writes.last_write_id(), deferred, step);
            return;
        }
        if !self.snapshots.supported {
            step.reject(reply, Reason::SnapshotsUnsupported);
            return;
        }

        if let Some(reply) = self.admit_install_request(last, reply, step) {
            step.record(LogEvent::SnapshotFetching { last, from: request.server });
            let install = Some(Install { last, term: self.term, reply, is_imported: false });
            let job_id = self.snapshots.start_job(install, step.now);
            let has_own_database = self.has_own_database();
            let work =
                SnapshotWork::Fetch { last: request.last, uri: request.uri, has_own_database };
            step.push(Effect::Snapshot(job_id, work));
        }
    }

    /// Reserves a slot for a download, unless the install would be rejected. The leader then saves
    /// no snapshot in vain.
    fn on_reservation(&self, leader: Endpoint, reply: ReplyTo, step: &mut Step) {
        if !self.snapshots.supported {
            step.reject(reply, Reason::SnapshotsUnsupported);
            return;
        }
        if let Some(reason) = self.install_delay_reason(step.now) {
            step.reject(reply, reason);
            return;
        }
        match &self.snapshots.job {
            Some(job) if job.is_install() => step.reject(reply, Reason::InstallingSnapshot),
            Some(job) => reject_install_during_save(job, reply, step),
            None => {
                let response = InstallSnapshotResponse { term: self.term, success: true };
                step.push(Effect::ReserveFetchSlot { leader, reply, response });
            }
        }
    }

    /// Returns `reply` if no job is running, so that the caller can start an install. If the same
    /// snapshot is already being installed, attaches `reply` to that install. Otherwise rejects the
    /// request.
    fn admit_install_request(
        &mut self,
        last: LogId,
        reply: ReplyTo,
        step: &mut Step,
    ) -> Option<ReplyTo> {
        let Some(job) = &mut self.snapshots.job else { return Some(reply) };
        let job_id = job.job_id;
        let stage = job.stage;
        let Some(install) = &mut job.install else {
            reject_install_during_save(job, reply, step);
            return None;
        };

        if install.last == last {
            // The leader has retried. Only the latest request gets the result.
            let old_reply = std::mem::replace(&mut install.reply, reply);
            step.reject(old_reply, Reason::InstallRetried);
        } else if install.last.index > last.index {
            step.reject(reply, Reason::InstallingNewerSnapshot);
        } else {
            step.reject(reply, Reason::InstallingSnapshot);
            // Cancel the download of the outdated snapshot, so that the leader's retry can succeed.
            if stage == Stage::WritingFiles {
                step.push(Effect::CancelSnapshot(job_id));
            }
        }
        None
    }

    /// Stops fetching from the previous leader after a term change. The next leader sends its own
    /// snapshot if necessary.
    pub(crate) fn cancel_snapshot_fetch(&self, step: &mut Step) {
        if let Some(job) = &self.snapshots.job
            && job.is_install()
            && job.stage == Stage::WritingFiles
        {
            step.push(Effect::CancelSnapshot(job.job_id));
        }
    }

    /// Completes the install. The response is sent once the log changes are durable.
    fn complete_install(&mut self, step: &mut Step) {
        let Some(Install { last, reply, .. }) = self.snapshots.finish_job(step.now) else { return };
        step.record(LogEvent::SnapshotInstalled(last));
        let deferred = Deferred::AcknowledgeInstall { term: self.term, reply };
        self.defer_until_persisted(self.persist.writes.last_write_id(), deferred, step);
    }

    /// Sends a deferred InstallSnapshot response. It reports failure if the term is no longer
    /// `term`, or if the node is no longer active.
    pub(crate) fn send_deferred_install_response(
        &self,
        term: Term,
        reply: ReplyTo,
        step: &mut Step,
    ) {
        self.respond_to_install(reply, self.term == term && self.role.is_active(), step);
    }

    fn respond_to_install(&self, reply: ReplyTo, success: bool, step: &mut Step) {
        let response = InstallSnapshotResponse { term: self.term, success };
        step.reply(reply, RaftResponse::InstallSnapshot(response));
    }

    /// Abandons the current job, because the node has failed or is shutting down.
    pub(crate) fn abandon_snapshot_job(&mut self, step: &mut Step) {
        if let Some(install) = self.snapshots.job.take().and_then(|job| job.install) {
            step.reject(install.reply, Reason::Stopped);
        }
        self.reject_snapshot_requests(&Reason::Stopped, step);
    }
}

fn reject_install_during_save(save: &Job, reply: ReplyTo, step: &mut Step) {
    step.reject(reply, Reason::SavingSnapshot);
    // A save that has not started is obsolete, and would delay the leader's retry.
    if save.stage == Stage::WritingFiles {
        step.push(Effect::CancelSnapshot(save.job_id));
    }
}

/// Delay before the next automatic snapshot after a failure. Explicit requests are not delayed.
pub(super) const SNAPSHOT_RETRY_DELAY: Duration = Duration::from_secs(10);
