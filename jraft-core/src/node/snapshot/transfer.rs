//! Snapshot operations that run outside the state lock: requesting a save, and sending
//! InstallSnapshot. `slots` describes the steps of a transfer.

use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use jraft_consensus::effect::{RequestKind, SentRequest, SnapshotResponder};
use jraft_consensus::event::Event;
use jraft_consensus::health::LONG_CALL_THRESHOLD;
use jraft_consensus::snapshot::SnapshotPurpose;
use jraft_consensus::snapshot::send::MAX_INTERRUPTION;
use jraft_spi::env::{BoxFuture, Env};
use jraft_spi::message::{InstallSnapshotRequest, RaftRequest, RaftResponse};
use jraft_spi::rpc::RpcError;
use jraft_spi::snapshot::SnapshotUri;
use jraft_spi::{ConfigurationEntry, HistoryId, LogId, LogIndex, RaftError, Status};
use tokio::sync::oneshot;

use super::file_service::{OpenReader, Source};
use super::progress::Content;
use super::served::ServedSnapshot;
use crate::node::node_impl::NodeImpl;
use crate::node::slots::Slot;
use crate::rejection::NODE_SHUT_DOWN;
use crate::worker::snapshot::SnapshotCommand;
use crate::worker::snapshot::export::Capture;
use crate::worker::snapshot::frames::stream_table;

impl NodeImpl {
    /// Returns a snapshot that serves `purpose`, and saves it if necessary. See `Node::snapshot`.
    #[inline(never)]
    pub(crate) fn snapshot(
        &self,
        purpose: SnapshotPurpose,
    ) -> BoxFuture<'_, Result<LogId, Status>> {
        Box::pin(async move {
            let applied = self.view.applied();
            self.request_snapshot_id(|responder| Event::SaveSnapshot(purpose, responder, applied))
                .await
        })
    }

    /// Sends `event` to the driver, and waits for the response.
    async fn request_snapshot_id(
        &self,
        event: impl FnOnce(SnapshotResponder) -> Event,
    ) -> Result<LogId, Status> {
        let (sender, receiver) = oneshot::channel();
        self.inbox.send(event(SnapshotResponder(sender)));
        let shutdown_error = |_| Err(Status::new(RaftError::ESHUTDOWN, NODE_SHUT_DOWN));
        receiver.await.unwrap_or_else(shutdown_error)
    }

    /// Saves a snapshot or a checkpoint, and waits for up to `shutdown_timeout_ms`. Does nothing if
    /// the FSM worker is blocked in a long call.
    pub(crate) async fn save_before_shutdown(&self) {
        let is_blocked =
            self.current_fsm_call().is_some_and(|(_, elapsed)| elapsed >= LONG_CALL_THRESHOLD);
        if !self.view.role().is_active() || is_blocked {
            return;
        }

        let timeout = Duration::from_millis(self.options.shutdown_timeout_ms);
        let result = self.env.timeout(timeout, self.snapshot(SnapshotPurpose::Shutdown)).await;
        let result = result.unwrap_or_else(|| Err(Status::new(RaftError::ETIMEDOUT, "timed out")));
        if let Err(reason) = result {
            slog::warn!(self.env.log, "failed to save the state before shutdown";
                "reason" => %reason);
        }
    }
}

/// The transfer of a snapshot to one peer. See `Effect::SendSnapshot`.
pub(crate) struct Transfer {
    pub(crate) node: Arc<NodeImpl>,
    pub(crate) sent: SentRequest,
    pub(crate) history_id: HistoryId,
    pub(crate) reserves_slot: bool,
}

impl Transfer {
    /// Runs the transfer once a slot is free. The result returns to the driver as an event.
    pub(crate) fn queue(mut self) {
        let node = Arc::clone(&self.node);
        node.env.spawn_on_loop("install response", async move {
            let peer = self.sent.peer.endpoint();
            let mut slot = self.node.event_loop.limits.sends.acquire(Some(peer)).await;
            // The leader may have changed in the meantime, or the peer may have been removed.
            if self.is_in_flight() {
                let result = self.run(&mut slot).await;
                self.node.inbox.send(Event::Response(self.sent, result));
            }
        });
    }

    async fn run(&mut self, slot: &mut Slot) -> Result<RaftResponse, RpcError> {
        if self.reserves_slot {
            match self.reserve().await? {
                RaftResponse::InstallSnapshot(response) if response.success => {}
                rejection => return Ok(rejection),
            }
        }
        if self.node.with_state(|state| state.has_database()) {
            self.send_stream(slot).await
        } else {
            self.send_newest(slot).await
        }
    }

    /// Lets the leader retain the entries after `last`. Fails unless a snapshot that ends there
    /// repairs the peer.
    async fn start_at(&self, last: LogId) -> Result<(), RpcError> {
        let sent = Box::new(self.sent.clone());
        let event = |responder| Event::TransferReady(sent, last, responder);
        self.node.request_snapshot_id(event).await.map(drop).map_err(RpcError::Remote)
    }

    fn is_in_flight(&self) -> bool {
        self.node.with_state(|state| state.is_install_in_flight(&self.sent))
    }

    /// Waits until the peer has reserved a slot for the download, or rejects the transfer. A
    /// repeated request keeps its place in the peer's queue.
    async fn reserve(&self) -> Result<RaftResponse, RpcError> {
        loop {
            match self.send_reservation().await {
                Err(RpcError::TimedOut { .. }) if self.is_in_flight() => {}
                result => return result,
            }
        }
    }

    async fn send_reservation(&self) -> Result<RaftResponse, RpcError> {
        // The peer ignores `last`, but it must be valid.
        let (id, conf) = self
            .node
            .with_state(|state| (state.last_log(), ConfigurationEntry::clone(state.conf())));
        let mut request = self.request(ConfigurationEntry { id, ..conf }, /* reader_id */ 0);
        request.is_reservation = true;
        let timeout = Duration::from_millis(self.node.options.rpc_default_timeout);
        let request = RaftRequest::InstallSnapshot(request);
        self.node.client.call(self.sent.peer.endpoint(), request, timeout).await
    }

    async fn renew_reservation_forever(&self) {
        loop {
            self.node.env.sleep(RENEWAL_INTERVAL).await;
            // A failure shows again when the snapshot is sent.
            drop(self.send_reservation().await);
        }
    }

    /// Captures the database. Keeps the slots of both sides meanwhile, unless that stalls.
    async fn capture(&self, slot: &mut Slot) -> Result<Capture, Status> {
        let node = &self.node;
        let mut capture = node.capture(LogIndex(1));
        let worker = node.storage.snapshots.as_ref();
        let progress = || worker.map_or(0, |worker| worker.processed_bytes());
        tokio::select! {
            biased;
            result = &mut capture => return result,
            () = slot.release_when_stalled(&node.env, progress) => {}
            () = self.renew_reservation_forever(), if self.reserves_slot => {}
        }
        capture.await
    }

    fn request(&self, last: ConfigurationEntry, reader_id: i64) -> InstallSnapshotRequest {
        let id = &self.node.id;
        InstallSnapshotRequest {
            group: id.group.clone(),
            server: id.peer.clone(),
            peer: self.sent.peer.clone(),
            term: self.sent.term,
            history_id: self.history_id,
            last: last.into(),
            uri: SnapshotUri { endpoint: id.peer.endpoint().clone(), reader_id },
            is_reservation: false,
        }
    }

    /// Captures a view of the database, and lets the peer download it as a stream.
    async fn send_stream(&mut self, slot: &mut Slot) -> Result<RaftResponse, RpcError> {
        let node = &self.node;
        let capture = self.capture(slot).await.map_err(RpcError::Remote)?;
        let last = capture.last.clone();
        let export = node.export_to_peer(capture).map_err(RpcError::Remote)?;
        self.start_at(last.id).await?;

        let _listed = node.list_transfer(&self.sent.peer, Content::Stream(Arc::clone(&export)));
        let table = stream_table(last, node.snapshot_worker().state_bytes().unwrap_or_default());
        self.install(Source::Stream(export, table.into()), slot).await
    }

    /// Lets the peer download the files of the latest snapshot.
    async fn send_newest(&mut self, slot: &mut Slot) -> Result<RaftResponse, RpcError> {
        let node = Arc::clone(&self.node);
        let Some(files) = node.storage.snapshots.as_ref().and_then(|worker| worker.newest()) else {
            return Err(RpcError::Remote(Status::new(RaftError::ENOENT, "there is no snapshot")));
        };
        let last = files.table().last.id;
        self.start_at(last).await?;

        let files = Arc::new(ServedSnapshot::new(files));
        let read_thread = Arc::clone(&node.storage.file_read_thread);
        let listed = node.list_transfer(&self.sent.peer, Content::Files(Arc::clone(&files)));
        let result = self.install(Source::Files(files.clone(), read_thread), slot).await;
        drop(listed);

        // If the peer installed the snapshot despite a read error, that error was transient.
        let is_installed =
            matches!(&result, Ok(RaftResponse::InstallSnapshot(response)) if response.success);
        if !is_installed && let Some(reason) = files.first_error() {
            node.inbox.send(Event::SnapshotCorrupt(last.index, reason.to_owned()));
        }
        // The snapshot cannot be pruned while this exists.
        drop(files);
        node.snapshot_worker().thread.push(SnapshotCommand::Prune);
        result
    }

    /// Sends InstallSnapshot. The request contains no snapshot data, but a URI from which the peer
    /// downloads `source`. That stays available until the peer responds or stops downloading.
    async fn install(&mut self, source: Source, slot: &mut Slot) -> Result<RaftResponse, RpcError> {
        let last = source.table().last.clone();
        // Record which snapshot is actually sent, for the handler of the response.
        if let RequestKind::Snapshot { last: last_index, .. } = &mut self.sent.kind {
            *last_index = last.id.index;
        }

        let env = &self.node.env;
        let reader = self.node.storage.file_service.open(source.clone(), env);
        let request = self.request(last, reader.id);
        let mut install = pin!(self.install_with_retries(request, &reader));
        let release_when_stalled = async {
            slot.release_when_stalled(env, || reader.last_read_at().as_nanos()).await;
            if let Source::Stream(export, _) = &source {
                wait_until_idle(env, &reader, MAX_INTERRUPTION).await;
                export.close("the receiver has stopped reading the stream");
            }
        };
        tokio::select! {
            biased;
            result = &mut install => result,
            () = release_when_stalled => install.await,
        }
    }

    /// Retries InstallSnapshot until the peer responds or has downloaded nothing for `timeout`. The
    /// request is resent whenever the download has paused for `idle_timeout`. After a connection
    /// failure, it is resent only for [`MAX_INTERRUPTION`].
    ///
    /// Retries use the same snapshot even if a newer one exists. On a slow link, a download that
    /// started over with every new snapshot would never complete.
    async fn install_with_retries(
        &self,
        request: InstallSnapshotRequest,
        reader: &OpenReader,
    ) -> Result<RaftResponse, RpcError> {
        let node = &self.node;
        let to = self.sent.peer.endpoint();
        let timeout = Duration::from_millis(node.options.rpc_install_snapshot_timeout);
        let idle_timeout = Duration::from_millis(node.options.rpc_default_timeout);
        let mut connected_at = node.env.clock.now();
        loop {
            let request = RaftRequest::InstallSnapshot(request.clone());
            let result = tokio::select! {
                biased;
                result = node.client.call(to, request, timeout) => result,
                () = wait_until_idle(&node.env, reader, idle_timeout) => {
                    Err(RpcError::TimedOut { to: to.clone(), after: idle_timeout })
                }
            };
            let now = node.env.clock.now();
            let read_at = reader.last_read_at();
            match result {
                _ if now.since(read_at) >= timeout => return result,
                // The peer may have read everything, and be loading it.
                Err(RpcError::TimedOut { .. }) => connected_at = now,
                // The peer resumes the download after it reconnects.
                Err(
                    RpcError::ConnectionLost { .. }
                    | RpcError::NotConnected { .. }
                    | RpcError::Certificate { .. },
                ) if now.since(connected_at.max(read_at)) < MAX_INTERRUPTION => {
                    node.env.sleep(RECONNECT_INTERVAL).await;
                }
                _ => return result,
            }
            if !self.is_in_flight() {
                return result;
            }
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

/// How often a reservation is repeated during a capture. It expires after `STALL_TIMEOUT`.
const RENEWAL_INTERVAL: Duration = Duration::from_secs(1);
/// Delay before InstallSnapshot is retried after a connection failure.
const RECONNECT_INTERVAL: Duration = Duration::from_secs(1);
