//! What a node does about snapshots outside its lock.

use std::sync::Arc;
use std::time::Duration;

use jraft_spi::env::Env;
use jraft_spi::message::{InstallSnapshotRequest, RaftRequest, RaftResponse};
use jraft_spi::rpc::RpcError;
use jraft_spi::snapshot::SnapshotUri;
use jraft_spi::{ClusterId, Endpoint, LogId, PeerId, RaftError, Status};
use tokio::sync::oneshot;

use super::driver::NodeDriver;
use super::file_service::OpenReader;
use super::node_impl::NodeImpl;
use crate::closure::NODE_SHUT_DOWN;
use crate::raft::state::effect::{RequestKind, SentRequest, SnapshotResponder};
use crate::raft::state::event::Event;
use crate::raft::state::health::fsm_watchdog::LONG_CALL;
use crate::worker::snapshot::SnapshotCommand;

impl NodeImpl {
    /// Saves a snapshot of what is applied now. See `Node::snapshot`.
    pub(super) async fn snapshot(&self) -> Result<LogId, Status> {
        let (sender, answer) = oneshot::channel();
        let applied = self.view.applied();
        self.inbox.offer(Event::SaveSnapshot(SnapshotResponder(sender), applied));
        let gone = |_| Err(Status::new(RaftError::ESHUTDOWN, NODE_SHUT_DOWN));
        answer.await.unwrap_or_else(gone)
    }

    /// The last snapshot before a shutdown, if the option asks for one. The next start is quicker then.
    pub(super) async fn save_last_snapshot(&self) {
        let is_stuck = self.current_call().is_some_and(|(_, lasting)| lasting >= LONG_CALL);
        if !self.options.raft.snapshot_at_shutdown || !self.view.role().is_active() || is_stuck {
            return;
        }
        if let Err(why) = self.snapshot().await {
            slog::warn!(self.env.log, "no snapshot before the shutdown"; "why" => %why);
        }
    }
}

impl NodeDriver {
    /// Asks a peer to install the newest snapshot. The peer may read it until it has answered, or stops reading.
    pub(super) fn send_snapshot(
        &self,
        to: &PeerId,
        timeout: Duration,
        mut sent: SentRequest,
        cluster_id: ClusterId,
    ) {
        let node = Arc::clone(&self.node);
        let Some(lane) = node.disks.snapshots.clone() else { return };
        let Some(files) = lane.newest() else {
            let status = Status::new(RaftError::ENOENT, "there is no snapshot");
            return node.inbox.offer(Event::Response(sent, Err(RpcError::Remote(status))));
        };
        let last = files.table().last.clone();
        if let RequestKind::Snapshot { last: end, .. } = &mut sent.kind {
            *end = last.id.index;
        }
        let reader = node.disks.files.open(files, Arc::clone(&node.disks.read_lane), &node.env);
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
        let env = node.env.clone();
        let to = to.endpoint().clone();
        let task = async move {
            let answer = ask_to_install(&node, &to, (request, &sent), &reader, timeout).await;
            drop(reader);
            lane.lane.push(SnapshotCommand::Tidy);
            node.inbox.offer(Event::Response(sent, answer));
        };
        env.spawn_on_loop("install answer", task);
    }
}

/// Repeats the request until the peer answers, or has read nothing of the snapshot for `timeout`. A newer snapshot would have to wait: on
/// a slow link, a peer that had to begin anew with each of them would never have a whole one.
async fn ask_to_install(
    node: &NodeImpl,
    to: &Endpoint,
    (request, sent): (InstallSnapshotRequest, &SentRequest),
    reader: &OpenReader,
    timeout: Duration,
) -> Result<RaftResponse, RpcError> {
    let patience = Duration::from_millis(node.options.rpc.rpc_default_timeout);
    loop {
        let request = RaftRequest::InstallSnapshot(request.clone());
        let answer = tokio::select! {
            biased;
            answer = node.client.call(to, request, timeout) => answer,
            () = silence(&node.env, reader, patience) => {
                Err(RpcError::TimedOut { to: to.clone(), after: patience })
            }
        };
        let idle = node.env.clock.now().since(reader.last_read());
        match answer {
            Err(RpcError::TimedOut { .. }) if idle < timeout => {}
            // The peer fetches the rest when it has a connection again.
            Err(
                RpcError::ConnectionLost { .. }
                | RpcError::NotConnected { .. }
                | RpcError::Certificate { .. },
            ) if idle < patience => {
                node.env.sleep(PAUSE).await;
            }
            _ => return answer,
        }
        if !node.peek(|state| state.is_install_in_flight(sent)) {
            return answer;
        }
    }
}

/// Resolves when a peer that was just asked has read nothing for `patience`. It may have been started again, and know nothing of the
/// request. A peer that reads is not asked again: a Java peer keeps a thread busy for each request until it has all files.
async fn silence(env: &Env, reader: &OpenReader, patience: Duration) {
    let asked = env.clock.now();
    loop {
        let ends = reader.last_read().max(asked) + patience;
        if env.clock.now() >= ends {
            return;
        }
        env.clock.sleep_until(ends).await;
    }
}

/// The time before a peer is asked again to which the connection was lost.
const PAUSE: Duration = Duration::from_secs(1);
