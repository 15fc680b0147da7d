//! A transport through which a test acts as the peers of one node.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use jraft_core::env::{BoxFuture, ready};
use jraft_core::members::{ConfigurationEntry, Endpoint};
use jraft_core::snapshot::{FileChecksum, SnapshotFile, SnapshotTable};
use jraft_core::{Configuration, LogId, LogIndex, RaftError, Status, Term};
use jraft_spi::message::{
    GetFileRequest, GetFileResponse, InstallSnapshotRequest, RaftRequest, RaftResponse,
};
use jraft_spi::rpc::{
    RaftClientService, RaftRpcFactory, RaftServerService, RpcError, RpcListener, UserMessage,
    UserProcessors,
};
use jraft_spi::snapshot::{TABLE_NAME, sha256};

use super::faulty_transport::NullListener;
use super::{PEERS, sleep_ms};

pub(crate) type RpcResult = Result<RaftResponse, RpcError>;
type Handler = dyn Fn(&Endpoint, RaftRequest) -> BoxFuture<'static, RpcResult> + Send + Sync;

/// The transport of one node. Clones share their state.
#[derive(Clone)]
pub(crate) struct ScriptedTransport(Arc<Inner>);

struct Inner {
    node: Mutex<Option<Arc<dyn RaftServerService>>>,
    handler: Mutex<Arc<Handler>>,
}

impl ScriptedTransport {
    /// Creates a transport on which no peer is reachable.
    pub(crate) fn new() -> Self {
        let handler: Arc<Handler> = Arc::new(|to, _| ready(Err(not_connected(to))));
        Self(Arc::new(Inner { node: Mutex::default(), handler: Mutex::new(handler) }))
    }

    /// Sets the handler for the node's outgoing requests.
    pub(crate) fn set_handler(
        &self,
        handler: impl Fn(&Endpoint, RaftRequest) -> BoxFuture<'static, RpcResult>
        + Send
        + Sync
        + 'static,
    ) {
        *self.0.handler.lock().unwrap() = Arc::new(handler);
    }

    /// Delivers a request to the node immediately, and returns a future for the response.
    pub(crate) fn send_request(
        &self,
        request: RaftRequest,
    ) -> BoxFuture<'static, Result<RaftResponse, Status>> {
        let node = self.0.node.lock().unwrap().clone();
        node.expect("the node must be listening").handle_async(request)
    }
}

pub(crate) fn not_connected(to: &Endpoint) -> RpcError {
    RpcError::NotConnected { to: to.clone(), reason: "the peer is unreachable".into() }
}

impl RaftRpcFactory for ScriptedTransport {
    fn client(&self) -> Arc<dyn RaftClientService> {
        Arc::new(self.clone())
    }

    fn listen(
        &self,
        endpoint: &Endpoint,
        raft: Arc<dyn RaftServerService>,
        _: Arc<dyn UserProcessors>,
    ) -> BoxFuture<'static, Result<Box<dyn RpcListener>, RpcError>> {
        *self.0.node.lock().unwrap() = Some(raft);
        let listener: Box<dyn RpcListener> = Box::new(NullListener(endpoint.clone()));
        ready(Ok(listener))
    }
}

impl RaftClientService for ScriptedTransport {
    fn call(
        &self,
        to: &Endpoint,
        request: RaftRequest,
        timeout: Duration,
    ) -> BoxFuture<'static, RpcResult> {
        let handler = Arc::clone(&self.0.handler.lock().unwrap());
        let (response, to) = (handler(to, request), to.clone());
        Box::pin(async move {
            tokio::select! {
                biased;
                response = response => response,
                () = sleep_ms(timeout.as_millis() as u64) => Err(RpcError::TimedOut { to, after: timeout }),
            }
        })
    }

    /// Fails every application request. Only Raft requests reach the handler.
    fn invoke(
        &self,
        to: &Endpoint,
        _: UserMessage,
        _: Duration,
    ) -> BoxFuture<'static, Result<UserMessage, RpcError>> {
        ready(Err(not_connected(to)))
    }
}

/// A leader's snapshot: its table of contents, and the bytes served for each file.
#[derive(Clone, Default)]
pub(crate) struct RemoteSnapshot {
    /// Lists the files. `table.last` holds the last included log ID and the configuration.
    pub(crate) table: SnapshotTable,
    pub(crate) files: BTreeMap<String, Vec<u8>>,
}

impl RemoteSnapshot {
    /// Creates a snapshot with one file, `state`, which contains `text`. The last included entry
    /// has index `index` and term 1.
    pub(crate) fn new(index: u64, text: &str) -> Self {
        let id = LogId::new(LogIndex(index), Term(1));
        let conf = PEERS.join(",").parse().unwrap();
        let last = ConfigurationEntry::new(id, conf, Configuration::default());
        let mut snapshot =
            Self { table: SnapshotTable { last, ..Default::default() }, ..Self::default() };
        snapshot.add("state", text.as_bytes());
        snapshot
    }

    /// Adds a file to the snapshot.
    pub(crate) fn add(&mut self, name: &str, bytes: &[u8]) {
        let size_and_crc = Some(FileChecksum::from_reader(bytes).unwrap());
        let sha256 = sha256(|writer| writer.write_all(bytes)).ok();
        let name = name.to_owned();
        let file =
            SnapshotFile { name: name.clone(), size_and_crc, sha256, ..SnapshotFile::default() };
        self.table.files.push(file);
        self.files.insert(name, bytes.to_vec());
    }

    /// Responds to a GetFile request as a leader that serves this snapshot would.
    pub(crate) fn serve_chunk(&self, get: &GetFileRequest) -> RpcResult {
        let table = self.table.encode();
        let file = if get.name == TABLE_NAME { Some(&table) } else { self.files.get(&get.name) };
        let Some(file) = file else {
            let message = format!("Fail to read filename={}", get.name);
            return Err(RpcError::Remote(Status::new(RaftError::EIO, message)));
        };
        let rest = &file[file.len().min(get.offset as usize)..];
        let data = &rest[..rest.len().min(get.count as usize)];
        let eof = data.len() == rest.len();
        Ok(RaftResponse::GetFile(GetFileResponse { data: data.to_vec().into(), eof }))
    }

    /// Returns the InstallSnapshot request that `leader` would send.
    pub(crate) fn request(&self, leader: &str, term: u64) -> RaftRequest {
        RaftRequest::InstallSnapshot(InstallSnapshotRequest {
            is_reservation: false,
            cluster_id: Default::default(),
            group: "scripted".parse().unwrap(),
            server: leader.parse().unwrap(),
            peer: PEERS[1].parse().unwrap(),
            term: Term(term),
            last: self.table.last.clone().into(),
            // The reader ID, 5, is arbitrary: `serve_chunk` ignores it.
            uri: format!("remote://{leader}/5").parse().unwrap(),
        })
    }
}
