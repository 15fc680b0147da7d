//! A follower with a data directory. The test acts as its leader.

use std::path::Path;
use std::sync::{Arc, Mutex};

use jraft_core::env::ready;
use jraft_core::rpc::message::{InstallSnapshotResponse, RaftRequest, RaftResponse};
use jraft_core::snapshot::{SaveSnapshot, SnapshotReader};
use jraft_core::status::Role;
use jraft_core::storage::Term;
use jraft_core::{
    ApplyError, Entries, NodeOptions, PeerId, RaftGroupService, Runtime, StateMachine, Status,
};
use tokio::sync::oneshot;

use super::scripted_transport::{RemoteSnapshot, ScriptedTransport, not_connected};
use super::{PEERS, block, blocking_runtime};

/// A command that makes [`Text`] panic.
pub(crate) const BAD: &str = "bad";

/// A state machine that appends each command to the text of its last snapshot.
#[derive(Clone, Default)]
pub(crate) struct Text {
    pub(crate) text: Arc<Mutex<String>>,
    pub(crate) saves: Gate,
    pub(crate) loads: Gate,
}

/// Blocks a state machine until the test releases it.
#[derive(Clone, Default)]
pub(crate) struct Gate(Arc<Mutex<Option<oneshot::Receiver<()>>>>);

impl Gate {
    /// Blocks the next caller until the returned sender is dropped.
    pub(crate) fn close(&self) -> oneshot::Sender<()> {
        let (held, gate) = oneshot::channel();
        *self.0.lock().unwrap() = Some(gate);
        held
    }

    fn pass(&self) {
        let gate = self.0.lock().unwrap().take();
        if let Some(gate) = gate {
            block(gate).unwrap_err();
        }
    }
}

impl StateMachine for Text {
    fn on_apply(&mut self, entries: &mut Entries<'_>) -> Result<(), ApplyError> {
        for entry in entries {
            assert_ne!(entry.data()[..], *BAD.as_bytes(), "told to panic");
            self.text.lock().unwrap().push_str(std::str::from_utf8(entry.data())?);
        }
        Ok(())
    }

    fn on_snapshot_save(&mut self) -> Option<SaveSnapshot> {
        let (text, saves) = (self.text.lock().unwrap().clone(), self.saves.clone());
        Some(SaveSnapshot::new(move |writer| {
            saves.pass();
            Ok(writer.write("state", text.as_bytes())?)
        }))
    }

    fn on_snapshot_load(&mut self, snapshot: &SnapshotReader) -> Result<(), ApplyError> {
        self.loads.pass();
        *self.text.lock().unwrap() = String::from_utf8(snapshot.read("state")?)?;
        Ok(())
    }
}

pub(crate) struct Follower {
    pub(crate) leader: ScriptedTransport,
    pub(crate) machine: Text,
    pub(crate) service: RaftGroupService,
    _runtime: Runtime,
}

impl Follower {
    /// Starts the second of [`PEERS`] in this directory.
    pub(crate) async fn start(dir: &Path) -> Self {
        let (runtime, leader, machine) =
            (blocking_runtime(), ScriptedTransport::new(), Text::default());
        let mut options = NodeOptions::default();
        // The node never campaigns: with this priority it waits for an election timeout even in a
        // new group.
        options.election_priority = PeerId::PRIORITY_NEVER;
        options.election_timeout_ms = 600_000;
        options.raft.max_byte_count_per_rpc = 1024;
        options.raft.wal_segment_bytes = 1 << 20;
        options.filter_before_copy_remote = true;
        let builder = RaftGroupService::builder("by-hand", PEERS[1]).initial_conf(PEERS.join(","));
        let builder = builder.runtime(&runtime).options(options).data_dir(dir);
        let builder = builder.rpc(Arc::new(leader.clone()));
        let service = builder.start(machine.clone()).await.unwrap();
        Self { leader, machine, service, _runtime: runtime }
    }

    /// Installs a snapshot, acting as a correct leader.
    pub(crate) async fn install(
        &self,
        offer: &RemoteSnapshot,
        term: u64,
    ) -> Result<RaftResponse, Status> {
        let files = offer.clone();
        self.leader.set_handler(move |to, request| match request {
            RaftRequest::GetFile(get) => ready(files.part(&get)),
            _ => ready(Err(not_connected(to))),
        });
        self.leader.send_request(offer.request(PEERS[0], term)).await
    }

    pub(crate) fn text(&self) -> String {
        self.machine.text.lock().unwrap().clone()
    }

    /// Asserts that the node is a follower whose latest snapshot ends at `index`.
    pub(crate) fn assert_follows_with_snapshot(&self, index: u64) {
        let status = self.service.node().status();
        assert_eq!((status.role, status.snapshot.index.0), (Role::Follower, index), "{status:?}");
    }
}

pub(crate) fn installed(term: u64) -> Result<RaftResponse, Status> {
    answered(term, true)
}

pub(crate) fn answered(term: u64, success: bool) -> Result<RaftResponse, Status> {
    Ok(RaftResponse::InstallSnapshot(InstallSnapshotResponse { term: Term(term), success }))
}
