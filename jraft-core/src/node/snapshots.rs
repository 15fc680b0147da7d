//! Snapshot operations that run outside the state lock: requesting a save, and sending
//! InstallSnapshot.

use std::sync::Arc;
use std::time::Duration;

use jraft_spi::env::Env;
use jraft_spi::message::{InstallSnapshotRequest, RaftRequest, RaftResponse};
use jraft_spi::rpc::RpcError;
use jraft_spi::snapshot::SnapshotUri;
use jraft_spi::{ClusterId, Endpoint, LogId, LogIndex, PeerId, RaftError, Status};
use tokio::sync::oneshot;

use super::driver::NodeDriver;
use super::file_service::OpenReader;
use super::node_impl::NodeImpl;
use super::served_snapshot::ServedSnapshot;
use super::snapshot_slots::hold_while_progressing;
use crate::closure::NODE_SHUT_DOWN;
use crate::raft::state::checkpoints::SnapshotPurpose;
use crate::raft::state::effect::{RequestKind, SentRequest, SnapshotResponder};
use crate::raft::state::event::Event;
use crate::raft::state::health::fsm_watchdog::LONG_CALL_THRESHOLD;
use crate::worker::snapshot::SnapshotCommand;

impl NodeImpl {
    /// Saves a snapshot of the applied state. See `Node::snapshot`.
    pub(super) async fn snapshot(&self, purpose: SnapshotPurpose) -> Result<LogId, Status> {
        self.snapshot_covering(self.view.applied(), purpose).await
    }

    async fn snapshot_covering(
        &self,
        applied: LogIndex,
        purpose: SnapshotPurpose,
    ) -> Result<LogId, Status> {
        let (sender, receiver) = oneshot::channel();
        self.inbox.send(Event::SaveSnapshot(purpose, SnapshotResponder(sender), applied));
        let shutdown_error = |_| Err(Status::new(RaftError::ESHUTDOWN, NODE_SHUT_DOWN));
        receiver.await.unwrap_or_else(shutdown_error)
    }

    /// Speeds up the next start: saves a checkpoint if the state machine is on disk, or else a
    /// snapshot if `snapshot_at_shutdown` is set. Does nothing if the state machine is blocked in a
    /// long call.
    pub(super) async fn save_final_snapshot(&self) {
        let is_blocked =
            self.current_fsm_call().is_some_and(|(_, elapsed)| elapsed >= LONG_CALL_THRESHOLD);
        if !self.view.role().is_active() || is_blocked {
            return;
        }
        let result = if self.with_state(|state| state.is_state_on_disk()) {
            let timeout = Duration::from_millis(self.options.shutdown_timeout_ms);
            tokio::select! {
                biased;
                result = self.snapshot(SnapshotPurpose::Shutdown) => result,
                () = self.env.sleep(timeout) => Err(Status::new(RaftError::ETIMEDOUT, "timed out")),
            }
        } else if self.options.raft.snapshot_at_shutdown {
            self.snapshot(SnapshotPurpose::Backup).await
        } else {
            return;
        };
        if let Err(reason) = result {
            slog::warn!(self.env.log, "failed to save a snapshot before shutdown"; "reason" => %reason);
        }
    }
}

impl NodeDriver {
    /// Sends InstallSnapshot once a slot is free. The response returns to the driver as an event.
    pub(super) fn send_snapshot(
        &self,
        to: &PeerId,
        timeout: Duration,
        mut sent: SentRequest,
        cluster_id: ClusterId,
    ) {
        let (node, to) = (Arc::clone(&self.node), to.clone());
        self.node.env.spawn_on_loop("install response", async move {
            let mut slot = Some(node.event_loop.limits.sends.acquire(Some(to.endpoint())).await);
            // The leader may have changed in the meantime, or the peer may have been removed.
            if !node.with_state(|state| state.is_install_in_flight(&sent)) {
                return;
            }
            let result = match save_for_peer(&node, &sent, &mut slot).await {
                Ok(()) => send_newest(&node, (to, cluster_id), &mut sent, timeout, &mut slot).await,
                Err(status) => Err(RpcError::Remote(status)),
            };
            node.inbox.send(Event::Response(sent, result));
        });
    }
}

/// If the state is on disk, saves the full snapshot that `sent` announces, unless it exists.
async fn save_for_peer(
    node: &NodeImpl,
    sent: &SentRequest,
    slot: &mut Option<impl Send>,
) -> Result<(), Status> {
    let RequestKind::Snapshot { last, .. } = sent.kind else { return Ok(()) };
    if !node.with_state(|state| state.is_state_on_disk()) {
        return Ok(());
    }
    let save = node.snapshot_covering(last, SnapshotPurpose::Peer);
    hold_while_progressing(&node.env, slot, || node.snapshot_bytes_written(), save).await.map(drop)
}

/// Sends InstallSnapshot for the latest snapshot. The request contains no snapshot data, but a URI
/// from which the peer downloads the snapshot's files. The files stay available until the peer
/// responds or stops downloading.
async fn send_newest(
    node: &NodeImpl,
    (to, cluster_id): (PeerId, ClusterId),
    sent: &mut SentRequest,
    timeout: Duration,
    slot: &mut Option<impl Send>,
) -> Result<RaftResponse, RpcError> {
    let Some(files) = node.storage.snapshots.as_ref().and_then(|worker| worker.newest_full())
    else {
        return Err(RpcError::Remote(Status::new(RaftError::ENOENT, "there is no snapshot")));
    };
    // `table()` is the snapshot's manifest. Its `last` holds the ID of the last log entry that the
    // snapshot covers, and the configuration at that entry.
    let last = files.table().last.clone();
    let index = last.id.index;
    // Record which snapshot is actually sent, for the handler of the response.
    if let RequestKind::Snapshot { last: last_index, .. } = &mut sent.kind {
        *last_index = index;
    }
    let files = Arc::new(ServedSnapshot::new(files));
    let read_thread = Arc::clone(&node.storage.file_read_thread);
    // The peer can download the files until `reader` is dropped.
    let reader = node.storage.file_service.open(files.clone(), read_thread, &node.env);
    let uri = SnapshotUri { endpoint: node.id.peer.endpoint().clone(), reader_id: reader.id };
    let request = InstallSnapshotRequest {
        group: node.id.group.clone(),
        server: node.id.peer.clone(),
        peer: to.clone(),
        term: sent.term,
        cluster_id,
        last: last.into(),
        uri,
    };
    let install = install_with_retries(node, to.endpoint(), (request, sent), &reader, timeout);
    let result = hold_while_progressing(&node.env, slot, || reader.last_read_at(), install).await;
    // If the peer installed the snapshot despite a read error, that error was transient.
    let is_installed =
        matches!(&result, Ok(RaftResponse::InstallSnapshot(response)) if response.success);
    if let Some(reason) = files.first_error().filter(|_| !is_installed) {
        node.inbox.send(Event::SnapshotCorrupt(index, reason.to_owned()));
    }
    drop((reader, files));
    node.snapshot_worker().thread.push(SnapshotCommand::Prune);
    result
}

/// Retries InstallSnapshot until the peer responds or has downloaded nothing for `timeout`. The
/// request is resent whenever the download has paused for `idle_timeout`. After a connection
/// failure, it is resent only if the peer downloaded something within the last `idle_timeout`.
///
/// Retries use the same snapshot even if a newer one exists. On a slow link, a download that
/// started over with every new snapshot would never complete.
async fn install_with_retries(
    node: &NodeImpl,
    to: &Endpoint,
    (request, sent): (InstallSnapshotRequest, &SentRequest),
    reader: &OpenReader,
    timeout: Duration,
) -> Result<RaftResponse, RpcError> {
    let idle_timeout = Duration::from_millis(node.options.rpc.rpc_default_timeout);
    loop {
        let request = RaftRequest::InstallSnapshot(request.clone());
        let result = tokio::select! {
            biased;
            result = node.client.call(to, request, timeout) => result,
            () = wait_until_idle(&node.env, reader, idle_timeout) => {
                Err(RpcError::TimedOut { to: to.clone(), after: idle_timeout })
            }
        };
        let idle_time = node.env.clock.now().since(reader.last_read_at());
        match result {
            Err(RpcError::TimedOut { .. }) if idle_time < timeout => {}
            // The peer resumes the download after it reconnects.
            Err(
                RpcError::ConnectionLost { .. }
                | RpcError::NotConnected { .. }
                | RpcError::Certificate { .. },
            ) if idle_time < idle_timeout => {
                node.env.sleep(RECONNECT_INTERVAL).await;
            }
            _ => return result,
        }
        if !node.with_state(|state| state.is_install_in_flight(sent)) {
            return result;
        }
    }
}

/// Resolves once the peer has downloaded nothing for `idle_timeout`.
///
/// The caller then resends InstallSnapshot, because the peer may have restarted and lost the
/// request. The caller must not resend while the download is progressing, because a SOFAJRaft peer
/// blocks one thread for each such request until the download completes.
async fn wait_until_idle(env: &Env, reader: &OpenReader, idle_timeout: Duration) {
    let sent_at = env.clock.now();
    loop {
        let deadline = reader.last_read_at().max(sent_at) + idle_timeout;
        if env.clock.now() >= deadline {
            return;
        }
        env.clock.sleep_until(deadline).await;
    }
}

/// Delay before InstallSnapshot is retried after a connection failure.
const RECONNECT_INTERVAL: Duration = Duration::from_secs(1);
