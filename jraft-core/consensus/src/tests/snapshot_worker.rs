//! Saves, sends and installs the snapshots of a test [`Group`].
//!
//! A snapshot has no files: it is only the ID of its last entry, and the configuration there. Each
//! node has a queue of operations, which progresses with its disk. Messages and crashes can
//! therefore occur between any two stages of a snapshot job.

use std::collections::VecDeque;

use jraft_spi::message::{InstallSnapshotRequest, RaftRequest};
use jraft_spi::rpc::RpcError;
use jraft_spi::snapshot::SnapshotUri;
use jraft_spi::{ConfigurationEntry, HistoryId, LogId, RaftError, Status};
use tokio::sync::oneshot;

use super::support::{Group, Member};
use crate::effect::{RequestKind, SentRequest, SnapshotEvent, SnapshotResponder, SnapshotWork};
use crate::ids::JobId;
use crate::snapshot::SnapshotPurpose;

/// The snapshot operations of one node that have not completed. A crash discards them.
#[derive(Default)]
pub(super) struct SnapshotWorker {
    queue: VecDeque<Operation>,
    /// The snapshot that is written, but not published.
    draft: Option<ConfigurationEntry>,
}

pub(super) enum Operation {
    Save(JobId),
    Work(JobId, SnapshotWork),
    /// Passes the result of an earlier operation to the node.
    Report(JobId, SnapshotEvent),
    Send(SentRequest, HistoryId),
}

impl SnapshotWorker {
    pub(super) fn enqueue(&mut self, operation: Operation) {
        self.queue.push_back(operation);
    }

    /// Fails the save or the download of this job, unless it has already run.
    pub(super) fn cancel(&mut self, job_id: JobId) {
        for operation in &mut self.queue {
            if let Operation::Save(id) | Operation::Work(id, SnapshotWork::Fetch { .. }) = operation
                && *id == job_id
            {
                let status = Status::new(RaftError::ECANCELED, "the job was cancelled");
                *operation = Operation::Report(job_id, SnapshotEvent::Failed(status));
            }
        }
    }

    fn write_draft(&mut self, job_id: JobId, last: ConfigurationEntry) {
        self.enqueue(Operation::Report(job_id, SnapshotEvent::Written(last.id.index)));
        self.draft = Some(last);
    }
}

impl Member {
    /// Replaces the state of the state machine with the latest snapshot.
    pub(super) fn load_snapshot(&mut self) {
        self.applied_conf = self.disk.durable.snapshot.clone();
        self.applied = self.applied_conf.id.index;
    }
}

impl Group {
    /// Restarts all nodes with snapshot storage. Without it, a leader repairs peers from its log.
    pub(super) fn enable_snapshots(&mut self) {
        self.has_snapshots = true;
        for i in 0..self.members.len() {
            self.restart(i);
        }
    }

    /// Requests a snapshot from node `i`. Returns the result if no save is needed for it.
    pub(super) fn request_snapshot(
        &mut self,
        i: usize,
        purpose: SnapshotPurpose,
    ) -> Option<Result<LogId, Status>> {
        let (sender, mut result) = oneshot::channel();
        let responder = SnapshotResponder(sender);
        let applied = self.members[i].applied;
        self.step(i, |state, step| state.on_snapshot_request(purpose, responder, applied, step));
        self.run_iteration(i);
        result.try_recv().ok()
    }

    /// Completes the next snapshot operation of node `i`. Returns `false` if there is none.
    pub(super) fn finish_snapshot_operation(&mut self, i: usize) -> bool {
        let member = &mut self.members[i];
        let Some(operation) = member.snapshots.queue.pop_front() else { return false };
        match operation {
            Operation::Save(job_id) => {
                let mut last = member.applied_conf.clone();
                if last.conf.is_empty() {
                    last.conf = self.conf.clone();
                }
                member.snapshots.write_draft(job_id, last);
            }
            Operation::Work(job_id, work) => self.run_snapshot_work(i, job_id, work),
            Operation::Report(job_id, event) => {
                self.step(i, |state, step| state.on_snapshot_event(job_id, event, step));
                self.run_iteration(i);
            }
            Operation::Send(sent, history_id) => self.send_snapshot(i, sent, history_id),
        }
        true
    }

    fn run_snapshot_work(&mut self, i: usize, job_id: JobId, work: SnapshotWork) {
        let member = &mut self.members[i];
        match work {
            SnapshotWork::Fetch { last, .. } => member.snapshots.write_draft(job_id, *last),
            SnapshotWork::Publish { is_from_leader } => {
                let last = member.snapshots.draft.take().expect("a draft must be written first");
                self.checker.check_snapshot(&member.disk.durable, last.id, is_from_leader);
                member.disk.change_durably(|image| {
                    image.snapshot = last.clone();
                    image.has_install_marker = is_from_leader;
                });
                let event = SnapshotEvent::Published { last, bytes: 0 };
                member.snapshots.enqueue(Operation::Report(job_id, event));
            }
            SnapshotWork::Discard => member.snapshots.draft = None,
            SnapshotWork::ClearInstallMarker => {
                member.disk.change_durably(|image| image.has_install_marker = false);
            }
            SnapshotWork::KeepBackup | SnapshotWork::ReleaseBackup => {}
        }
        member.disk.durable.assert_no_gap();
    }

    /// Runs a transfer as `Transfer` in `jraft-core` does, but without slots and retries.
    fn send_snapshot(&mut self, i: usize, mut sent: SentRequest, history_id: HistoryId) {
        let snapshot = self.disk(i).durable.snapshot.clone();
        let (sender, mut result) = oneshot::channel();
        let responder = SnapshotResponder(sender);
        self.step(i, |state, step| state.on_transfer_ready(&sent, snapshot.id, responder, step));
        self.run_iteration(i);
        if let Err(status) = result.try_recv().expect("a transfer must start or fail at once") {
            self.step(i, |state, step| {
                state.on_response(&sent, Err(RpcError::Remote(status)), step)
            });
            self.run_iteration(i);
            return;
        }

        if let RequestKind::Snapshot { last, .. } = &mut sent.kind {
            *last = snapshot.id.index;
        }
        let leader = &self.members[i].id;
        let to = sent.peer.clone();
        let request = InstallSnapshotRequest {
            group: "g".parse().unwrap(),
            server: leader.clone(),
            peer: to.clone(),
            term: sent.term,
            history_id,
            last: snapshot.into(),
            uri: SnapshotUri { endpoint: leader.endpoint().clone(), reader_id: 1 },
            is_reservation: false,
        };
        self.send(i, &to, RaftRequest::InstallSnapshot(request), sent);
    }
}
