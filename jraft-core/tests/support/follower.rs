//! A follower with a data directory. The test acts as its leader.

use std::path::Path;
use std::sync::{Arc, Mutex};

use jraft_core::env::ready;
use jraft_core::snapshot::{SaveSnapshot, SnapshotReader};
use jraft_core::status::Role;
use jraft_core::{
    ApplyError, Entries, NodeOptions, PeerId, RaftGroupService, Runtime, StateMachine, Status, Term,
};
use jraft_spi::message::{InstallSnapshotResponse, RaftRequest, RaftResponse};
use tokio::sync::oneshot;

use super::harness::with_rpc;
use super::remote_snapshot::RemoteSnapshot;
use super::transport::{TestTransport, not_connected};
use super::{PEERS, block, blocking_runtime, runtime_builder};

/// A command that makes [`TextMachine`] panic.
pub(crate) const POISON_COMMAND: &str = "bad";

/// A state machine whose state is a string. A command appends to it, and a snapshot replaces it.
#[derive(Clone, Default)]
pub(crate) struct TextMachine {
    pub(crate) text: Arc<Mutex<String>>,
    pub(crate) save_gate: Gate,
    pub(crate) load_gate: Gate,
}

/// Blocks a state machine until the test releases it.
#[derive(Clone, Default)]
pub(crate) struct Gate(Arc<Mutex<Option<oneshot::Receiver<()>>>>);

impl Gate {
    /// Blocks the next caller until the returned sender is dropped.
    pub(crate) fn block_next(&self) -> oneshot::Sender<()> {
        let (release, receiver) = oneshot::channel();
        *self.0.lock().unwrap() = Some(receiver);
        release
    }

    fn wait_if_closed(&self) {
        let receiver = self.0.lock().unwrap().take();
        if let Some(receiver) = receiver {
            block(receiver).unwrap_err();
        }
    }
}

impl StateMachine for TextMachine {
    fn on_apply(&mut self, entries: &mut Entries<'_>) -> Result<(), ApplyError> {
        for entry in entries {
            assert_ne!(entry.data()[..], *POISON_COMMAND.as_bytes(), "injected panic");
            self.text.lock().unwrap().push_str(std::str::from_utf8(entry.data())?);
        }
        Ok(())
    }

    fn on_snapshot_save(&mut self) -> Option<SaveSnapshot> {
        let (text, save_gate) = (self.text.lock().unwrap().clone(), self.save_gate.clone());
        Some(SaveSnapshot::new(move |writer| {
            save_gate.wait_if_closed();
            Ok(writer.write("state", text.as_bytes())?)
        }))
    }

    fn on_snapshot_load(&mut self, snapshot: &SnapshotReader) -> Result<(), ApplyError> {
        self.load_gate.wait_if_closed();
        *self.text.lock().unwrap() = String::from_utf8(snapshot.read("state")?)?;
        Ok(())
    }
}

pub(crate) struct Follower {
    /// The follower's transport, through which the test plays the leader.
    pub(crate) transport: TestTransport,
    pub(crate) machine: TextMachine,
    pub(crate) service: RaftGroupService,
    _runtime: Runtime,
}

impl Follower {
    /// Starts the node `PEERS[1]` with `dir` as its data directory.
    pub(crate) async fn start(dir: &Path) -> Self {
        let (transport, machine) = (TestTransport::default(), TextMachine::default());
        let runtime = runtime_builder().env(blocking_runtime().env());
        let runtime = with_rpc(runtime, transport.clone()).build().unwrap();
        let mut options = NodeOptions::default();
        // Keep the node from campaigning. A node in a new group would campaign immediately, which
        // `PRIORITY_NEVER` prevents. The election timeout is longer than any test.
        options.election_priority = PeerId::PRIORITY_NEVER;
        options.election_timeout_ms = 600_000;
        options.raft.max_byte_count_per_rpc = 1024;
        // Do not download snapshot files that the node already has.
        options.filter_before_copy_remote = true;
        let builder = RaftGroupService::builder("scripted", PEERS[1]).initial_conf(PEERS.join(","));
        let builder = builder.runtime(&runtime).options(options).data_dir(dir);
        let service = builder.start(machine.clone()).await.unwrap();
        Self { transport, machine, service, _runtime: runtime }
    }

    /// Sends an InstallSnapshot request as the leader `PEERS[0]`, and serves the snapshot's files
    /// without errors. Returns the follower's response.
    pub(crate) async fn install(
        &self,
        snapshot: &RemoteSnapshot,
        term: u64,
    ) -> Result<RaftResponse, Status> {
        let files = snapshot.clone();
        self.transport.set_handler(move |to, request| match request {
            RaftRequest::GetFile(get) => ready(files.serve_chunk(&get)),
            _ => ready(Err(not_connected(to))),
        });
        self.transport.send_request(snapshot.request(PEERS[0], term)).await
    }

    pub(crate) fn text(&self) -> String {
        self.machine.text.lock().unwrap().clone()
    }

    /// Asserts that the node is a follower whose latest snapshot ends at `index`.
    pub(crate) fn assert_is_follower_with_snapshot_at(&self, index: u64) {
        let status = self.service.node().status();
        assert_eq!((status.role, status.snapshot.index.0), (Role::Follower, index), "{status:?}");
    }
}

pub(crate) fn install_success(term: u64) -> Result<RaftResponse, Status> {
    install_response(term, true)
}

pub(crate) fn install_response(term: u64, success: bool) -> Result<RaftResponse, Status> {
    Ok(RaftResponse::InstallSnapshot(InstallSnapshotResponse { term: Term(term), success }))
}
