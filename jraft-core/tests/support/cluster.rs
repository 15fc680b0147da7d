//! Three restartable nodes with snapshots and instrumented disks, like SOFAJRaft's `TestCluster`.

use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex};
use std::thread::{self, ThreadId};

use jraft_core::memory::{MemoryLogEngine, MemorySnapshotStorage};
use jraft_core::snapshot::{SaveSnapshot, SnapshotReader};
use jraft_core::storage::{
    LogEngine, LogEntry, LogReader, LogStorage, OpenedLog, RaftMetaStorage, ReadLimit,
    SharedLogEngine, StorageError, SyncCallback,
};
use jraft_core::{
    ApplyError, Configuration, Entries, ForwardingStateMachine, GroupId, LogId, LogIndex, Node,
    NodeOptions, RaftGroupBuilder, RaftGroupService, Runtime, StateMachine, Status,
};
use tokio::sync::watch;

use super::{PEERS, block, blocking_runtime, test_options, wait_until};

/// A state machine that records the commands that it applies, and the calls of its other callbacks.
/// Clones share their state.
#[derive(Clone, Default)]
pub(crate) struct Recorder {
    commands: Arc<Mutex<Vec<String>>>,
    calls: Arc<Mutex<Vec<String>>>,
}

impl Recorder {
    pub(crate) fn commands(&self) -> Vec<String> {
        self.commands.lock().unwrap().clone()
    }

    pub(crate) fn calls(&self) -> Vec<String> {
        self.calls.lock().unwrap().clone()
    }

    fn record(&self, call: impl Into<String>) {
        self.calls.lock().unwrap().push(call.into());
    }
}

impl StateMachine for Recorder {
    fn on_apply(&mut self, entries: &mut Entries<'_>) -> Result<(), ApplyError> {
        for entry in entries {
            self.commands.lock().unwrap().push(String::from_utf8(entry.data().to_vec())?);
            entry.reply(bytes::Bytes::new());
        }
        Ok(())
    }

    fn on_configuration_committed(&mut self, _: &Configuration, id: LogId) {
        self.record(format!("configuration {}", id.index));
    }

    fn on_snapshot_save(&mut self) -> Option<SaveSnapshot> {
        self.record("save");
        let state = self.commands().join("\n");
        Some(SaveSnapshot::new(move |writer| Ok(writer.write("state", state.as_bytes())?)))
    }

    fn on_snapshot_load(&mut self, snapshot: &SnapshotReader) -> Result<(), ApplyError> {
        self.record("load");
        let state = String::from_utf8(snapshot.read("state")?)?;
        *self.commands.lock().unwrap() = state.lines().map(Into::into).collect();
        Ok(())
    }

    fn on_error(&mut self, reason: &Status) {
        self.record(format!("error {}", reason.error()));
    }
}

impl ForwardingStateMachine for Recorder {}

/// Observes a node's disk and injects faults.
#[derive(Default)]
pub(crate) struct Faults {
    /// For each call of `LogReader::read` so far, the thread that made it.
    pub(crate) read_threads: Mutex<Vec<ThreadId>>,
    /// The highest index that `LogReader::read` has returned.
    pub(crate) highest_read: Mutex<LogIndex>,
    pub(crate) fail_reads: AtomicBool,
    /// While this is `true`, calls of `LogReader::read` do not return. Needs a
    /// [`blocking_runtime`].
    pub(crate) block_reads: watch::Sender<bool>,
    /// While this is `Some`, fsyncs of the log do not complete: their completion callbacks are
    /// collected here.
    pub(crate) stalled_syncs: Mutex<Option<Vec<SyncCallback>>>,
    pub(crate) fail_meta_writes: AtomicBool,
}

/// A storage that consults [`Faults`].
struct Faulty<T>(T, Arc<Faults>);

impl LogEngine for Faulty<MemoryLogEngine> {
    fn open(&mut self, group: &GroupId) -> Result<OpenedLog, StorageError> {
        let mut opened = self.0.open(group)?;
        opened.reader = Arc::new(Faulty(opened.reader, Arc::clone(&self.1)));
        opened.storage = Box::new(Faulty(opened.storage, Arc::clone(&self.1)));
        Ok(opened)
    }

    fn sync(&mut self, done: SyncCallback) {
        match &mut *self.1.stalled_syncs.lock().unwrap() {
            Some(stalled) => stalled.push(done),
            None => done.succeed(),
        }
    }
}

impl LogReader for Faulty<Arc<dyn LogReader>> {
    fn read(
        &self,
        from: LogIndex,
        limit: ReadLimit,
        out: &mut Vec<LogEntry>,
    ) -> Result<(), StorageError> {
        self.1.read_threads.lock().unwrap().push(thread::current().id());
        let mut blocked = self.1.block_reads.subscribe();
        while *blocked.borrow_and_update() {
            block(blocked.changed()).unwrap();
        }
        if self.1.fail_reads.load(Ordering::SeqCst) {
            return Err(StorageError::Other("injected read error".to_owned()));
        }
        self.0.read(from, limit, out)?;
        let mut highest = self.1.highest_read.lock().unwrap();
        *highest = out.iter().map(|entry| entry.id.index).fold(*highest, LogIndex::max);
        Ok(())
    }
}

impl RaftMetaStorage for Faulty<Box<dyn LogStorage>> {
    fn load_meta(&self) -> Result<Option<bytes::Bytes>, StorageError> {
        self.0.load_meta()
    }

    fn save_meta(&mut self, meta: &[u8]) -> Result<(), StorageError> {
        if self.1.fail_meta_writes.load(Ordering::SeqCst) {
            return Err(StorageError::Other("injected write error".to_owned()));
        }
        self.0.save_meta(meta)
    }
}

impl LogStorage for Faulty<Box<dyn LogStorage>> {
    fn append(&mut self, entries: &[LogEntry]) -> Result<(), StorageError> {
        self.0.append(entries)
    }

    fn truncate_prefix(&mut self, first_kept: LogIndex) -> Result<(), StorageError> {
        self.0.truncate_prefix(first_kept)
    }

    fn truncate_suffix(&mut self, last_kept: LogIndex) -> Result<(), StorageError> {
        self.0.truncate_suffix(last_kept)
    }

    fn reset(&mut self, next: LogIndex) -> Result<(), StorageError> {
        self.0.reset(next)
    }
}

/// The log, metadata and snapshot storage of one node, which survive restarts of the node.
pub(crate) struct Disk {
    pub(crate) faults: Arc<Faults>,
    log: SharedLogEngine,
    snapshots: MemorySnapshotStorage,
}

impl Default for Disk {
    fn default() -> Self {
        let faults = Arc::<Faults>::default();
        let log = SharedLogEngine::new(Faulty(MemoryLogEngine::new(), Arc::clone(&faults)));
        Self { faults, log, snapshots: MemorySnapshotStorage::new() }
    }
}

impl Disk {
    pub(crate) fn attach(&self, builder: RaftGroupBuilder) -> RaftGroupBuilder {
        builder.log_engine(&self.log).snapshot_storage(self.snapshots.clone())
    }
}

pub(crate) struct Cluster {
    pub(crate) runtime: Runtime,
    pub(crate) disks: [Disk; 3],
    pub(crate) machines: [Recorder; 3],
    services: [Option<RaftGroupService>; 3],
    options: NodeOptions,
}

impl Cluster {
    /// Starts three nodes as group `g`, and waits until node 0 is the leader. Log retention is
    /// disabled, so a snapshot compacts all entries that it covers.
    pub(crate) async fn start(configure: impl FnOnce(&mut NodeOptions)) -> Self {
        let mut options = test_options();
        (options.raft.log_retention_bytes, options.raft.log_retention_for_peer_bytes) = (0, 0);
        configure(&mut options);
        let runtime = blocking_runtime();
        let (disks, machines, services) = Default::default();
        let mut cluster = Self { runtime, disks, machines, services, options };
        for i in 0..3 {
            cluster.start_node(i).await;
        }
        wait_until(|| (0..3).all(|i| cluster.node(i).status().applied.0 > 0)).await;
        assert!(
            cluster.node(0).is_leader(),
            "the node with the highest priority must be the leader"
        );
        cluster
    }

    /// Starts node `i` with a new state machine.
    pub(crate) async fn start_node(&mut self, i: usize) {
        self.machines[i] = Recorder::default();
        let builder = RaftGroupService::builder("g", PEERS[i]);
        // The numbers after `::` are election priorities, so node 0 is preferred as leader.
        let builder = builder.initial_conf("a:1::100,b:1::10,c:1::1").runtime(&self.runtime);
        let builder = builder.options(self.options.clone()).in_memory();
        let started = self.disks[i].attach(builder).start(self.machines[i].clone()).await;
        self.services[i] = Some(started.unwrap());
    }

    pub(crate) async fn stop(&mut self, i: usize) {
        self.services[i].take().unwrap().shutdown().await.unwrap();
    }

    pub(crate) fn node(&self, i: usize) -> &Node {
        self.services[i].as_ref().unwrap().node()
    }

    /// Proposes `hello{n}` on node 0 for each `n` in `numbers`, and waits until it is committed.
    /// Retries rejected proposals.
    pub(crate) async fn commit(&self, numbers: std::ops::Range<u32>) {
        for n in numbers {
            while let Err(error) = self.node(0).propose::<bytes::Bytes>(format!("hello{n}")).await {
                assert!(error.is_rejected(), "{error}");
                super::sleep_ms(10).await;
            }
        }
    }

    /// Waits until all nodes have applied exactly `hello0` to `hello{count - 1}`.
    pub(crate) async fn wait_for_commands(&self, count: u32) {
        let expected: Vec<_> = (0..count).map(|n| format!("hello{n}")).collect();
        wait_until(|| self.machines.iter().all(|machine| machine.commands() == expected)).await;
    }

    /// Saves a snapshot on node `i`, and waits until its log is compacted.
    pub(crate) async fn compact(&self, i: usize) {
        let last = self.node(i).snapshot().await.unwrap();
        wait_until(|| self.node(i).metrics().log.first.0 > last.index.0).await;
    }
}
