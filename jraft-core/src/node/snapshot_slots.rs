//! Limits how many snapshots the nodes of a runtime save, send and fetch at a time.
//!
//! Without a limit, a member that has lost its disk would make every group save and transfer a
//! snapshot at once. Each of the three operations has its own slots, granted in FIFO order. A send
//! waits for a fetch slot of the peer, but a fetch waits for no slot once it has one, so slots
//! cannot deadlock.
//!
//! An operation that makes no progress continues without its slot. Otherwise a few stuck state
//! machines, or a hung peer, would stop the snapshots of all groups.

use std::future::Future;
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use jraft_spi::env::Env;
use tokio::sync::{Semaphore, oneshot};

use super::node_impl::NodeImpl;
use crate::raft::state::effect::SnapshotWork;
use crate::raft::state::ids::JobId;
use crate::sync::atomic::Ordering;
use crate::worker::fsm::queue::FsmCommand;
use crate::worker::snapshot::SnapshotCommand;

/// An operation loses its slot after at least this long without progress.
const STALL_TIMEOUT: Duration = Duration::from_secs(3);

/// Keeps the slot of a snapshot job, or its place in the queue, until it is dropped.
pub(super) type JobGuard = oneshot::Sender<()>;

/// Awaits `operation`, and drops `slot` as soon as the value of `progress` stops changing.
pub(super) async fn hold_while_progressing<T, P: PartialEq>(
    env: &Env,
    slot: impl Send,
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
    drop(slot);
    operation.await
}

impl NodeImpl {
    /// Starts to save a snapshot once a slot is free. The slot also covers capturing the state,
    /// which may copy all of it.
    pub(super) fn save_snapshot_in_slot(self: &Arc<Self>, job_id: JobId) -> JobGuard {
        let start = move |node: &Self| node.fsm.push(FsmCommand::SaveSnapshot(job_id));
        self.start_job_in_slot(|node| &node.event_loop.limits.saves, start)
    }

    /// Starts to fetch a snapshot once a slot is free.
    pub(super) fn fetch_snapshot_in_slot(
        self: &Arc<Self>,
        job_id: JobId,
        fetch: SnapshotWork,
    ) -> JobGuard {
        let start = move |node: &Self| {
            node.snapshot_worker().thread.push(SnapshotCommand::Work(job_id, fetch));
        };
        self.start_job_in_slot(|node| &node.event_loop.limits.fetches, start)
    }

    fn start_job_in_slot(
        self: &Arc<Self>,
        slots: fn(&Self) -> &Semaphore,
        start: impl FnOnce(&Self) + Send + 'static,
    ) -> JobGuard {
        let (guard, mut job_ended) = oneshot::channel();
        let node = Arc::clone(self);
        self.env.spawn_on_loop("snapshot slot", async move {
            let slot = tokio::select! {
                biased;
                _ = &mut job_ended => return,
                slot = slots(&node).acquire() => slot,
            };
            start(&node);
            let progress = || node.snapshot_worker().written_bytes.load(Ordering::Relaxed);
            drop(hold_while_progressing(&node.env, slot, progress, job_ended).await);
        });
        guard
    }
}
