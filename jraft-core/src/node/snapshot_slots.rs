//! Limits how many snapshots the nodes of a runtime save, send and fetch at a time.
//!
//! Without a limit, a member that has lost its disk would make every group save and transfer a
//! snapshot at once. Each of the three operations has its own slots, granted in FIFO order. A send
//! waits for a fetch slot of the peer, but a fetch waits for no slot once it has one, so slots
//! cannot deadlock. Checkpoints have their own slots too, so that they do not wait for long saves.
//!
//! An operation that makes no progress continues without its slot. Otherwise a few stuck state
//! machines, or a hung peer, would stop the snapshots of all groups. A slow peer does make
//! progress, so the transfers to or from one peer may use only half of the slots.
//!
//! Hash checks need no slot. They capture the state at a fixed log index, so waiting would only
//! keep that copy in memory for longer, and periodic checks start at random times.

use std::future::Future;
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use jraft_spi::env::Env;
use jraft_spi::{Endpoint, RaftError, Status};
use tokio::sync::mpsc;

use super::limits::Slots;
use super::node_impl::NodeImpl;
use crate::raft::state::checkpoints::SnapshotKind;
use crate::raft::state::effect::{SnapshotEvent, SnapshotWork};
use crate::raft::state::event::Event;
use crate::raft::state::ids::JobId;
use crate::sync::atomic::Ordering;
use crate::worker::fsm::queue::FsmCommand;
use crate::worker::snapshot::SnapshotCommand;

/// An operation loses its slot after at least this long without progress.
const STALL_TIMEOUT: Duration = Duration::from_secs(3);

/// Keeps the slot of a snapshot job, or its place in the queue, until it is dropped.
pub(super) struct JobGuard(mpsc::Sender<()>);

impl JobGuard {
    /// Fails the job with `ECANCELED` if it still waits for a slot.
    pub(super) fn cancel_if_waiting(&self) {
        // If the channel is full or closed, the job is already cancelled.
        let _ = self.0.try_send(());
    }
}

/// Awaits `operation`, and drops `slot` as soon as the value of `progress` stops changing.
pub(super) async fn hold_while_progressing<T, P: PartialEq>(
    env: &Env,
    slot: &mut Option<impl Send>,
    progress: impl Fn() -> P,
    operation: impl Future<Output = T>,
) -> T {
    let mut operation = pin!(operation);
    let mut last_progress = None;
    while last_progress.replace(progress()) != last_progress {
        tokio::select! {
            biased;
            result = &mut operation => return result,
            () = env.sleep(STALL_TIMEOUT) => {}
        }
    }
    *slot = None;
    operation.await
}

impl NodeImpl {
    /// Starts to save a snapshot once a slot is free. The slot also covers capturing the state,
    /// which may copy all of it.
    pub(super) fn save_snapshot_in_slot(
        self: &Arc<Self>,
        job_id: JobId,
        kind: SnapshotKind,
    ) -> JobGuard {
        let start = move |node: &Self| node.fsm.push(FsmCommand::SaveSnapshot(job_id, kind));
        let slots: fn(&Self) -> &Slots = match kind {
            SnapshotKind::Full => |node| &node.event_loop.limits.saves,
            SnapshotKind::Checkpoint => |node| &node.event_loop.limits.checkpoints,
        };
        self.start_job_in_slot(job_id, slots, /* peer */ None, start)
    }

    /// Returns how many bytes the current or most recent snapshot job has written.
    pub(super) fn snapshot_bytes_written(&self) -> u64 {
        self.snapshot_worker().written_bytes.load(Ordering::Relaxed)
    }

    /// Starts to fetch a snapshot once a slot is free.
    pub(super) fn fetch_snapshot_in_slot(
        self: &Arc<Self>,
        job_id: JobId,
        from: Endpoint,
        fetch: SnapshotWork,
    ) -> JobGuard {
        let start = move |node: &Self| {
            node.snapshot_worker().thread.push(SnapshotCommand::Work(job_id, fetch));
        };
        self.start_job_in_slot(job_id, |node| &node.event_loop.limits.fetches, Some(from), start)
    }

    fn start_job_in_slot(
        self: &Arc<Self>,
        job_id: JobId,
        slots: fn(&Self) -> &Slots,
        peer: Option<Endpoint>,
        start: impl FnOnce(&Self) + Send + 'static,
    ) -> JobGuard {
        let (sender, mut cancellations) = mpsc::channel(1);
        let node = Arc::clone(self);
        self.env.spawn_on_loop("snapshot slot", async move {
            let slot = tokio::select! {
                biased;
                // If the job has ended instead, the node ignores this event.
                _ = cancellations.recv() => {
                    let message = "the snapshot was cancelled while it waited for other groups";
                    let failed = SnapshotEvent::Failed(Status::new(RaftError::ECANCELED, message));
                    return node.inbox.send(Event::Snapshot(job_id, failed));
                }
                slot = slots(&node).acquire(peer.as_ref()) => slot,
            };
            start(&node);
            let job_ended = async { while cancellations.recv().await.is_some() {} };
            let progress = || node.snapshot_bytes_written();
            hold_while_progressing(&node.env, &mut Some(slot), progress, job_ended).await;
        });
        JobGuard(sender)
    }
}
