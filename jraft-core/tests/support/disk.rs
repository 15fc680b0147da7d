//! The storage of one member in memory, with faults.

use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex};
use std::thread::{self, ThreadId};

use jraft_core::memory::{MemoryLogEngine, MemorySnapshotStorage};
use jraft_core::storage::{
    LogEngine, LogEntry, LogReader, LogStorage, OpenedLog, RaftMetaStorage, ReadLimit,
    SharedLogEngine, StorageError, SyncCallback,
};
use jraft_core::{GroupId, LogIndex, RaftGroupBuilder};
use tokio::sync::watch;

use super::block;

/// Observes a node's disk and injects faults.
#[derive(Default)]
pub(crate) struct Faults {
    /// For each call of `LogReader::read` so far, the thread that made it.
    pub(crate) read_threads: Mutex<Vec<ThreadId>>,
    /// The highest index that `LogReader::read` has returned.
    pub(crate) highest_read: Mutex<LogIndex>,
    pub(crate) fail_reads: AtomicBool,
    /// While this is `true`, calls of `LogReader::read` do not return. Needs a
    /// `blocking_runtime`.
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
