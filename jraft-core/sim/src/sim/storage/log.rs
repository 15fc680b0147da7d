//! The real write-ahead log, which also stores the term and vote, on a simulated disk with latency.
//!
//! A [`DurabilityTracker`] tracks what was written and what is durable. It determines durability
//! from the simulated disk, so it also detects a log that reports an fsync too early.

use std::collections::VecDeque;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::task::{Poll, Waker};
use std::time::Duration;

use bytes::Bytes;
use jraft_core::storage::{
    LogEngine, LogEntry, LogReader, LogStorage, LogUsage, OpenedLog, RaftMeta, RaftMetaStorage,
    ReadLimit, StorageError, SyncCallback,
};
use jraft_core::{GroupId, LogIndex, Term};
use jraft_storage::sim_disk::SimDisk;
use jraft_storage::{DataDir, DataDirEngine, WalOptions};
use parking_lot::Mutex;

use crate::checks::Observation;
use crate::checks::disk_log::DiskLog;
use crate::checks::record::{DurabilityTracker, Fingerprint};
use crate::sim::executor::env::{Sleep, process_env};
use crate::sim::executor::{Executor, ProcessId};
use crate::sim::fault::armed::ArmedFaults;
use crate::sim::observer::Observer;
use crate::sim::rng::KeyedRng;

/// The data directory of each node, on its own disk.
pub const DATA_DIR: &str = "/data";

/// The disk latency of a node, in microseconds.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct DiskLatency {
    /// The minimum and maximum delay before a log fsync. After the fsync, its completion is
    /// reported with a second delay from the same range.
    pub log: (u64, u64),
    /// The corresponding range for an fsync that persists the term and vote. If it also persists
    /// entries, the slower range applies.
    pub meta: (u64, u64),
}

/// The kinds of writes that an fsync covers.
#[derive(Clone, Copy, Default)]
struct Writes {
    log: bool,
    meta: bool,
}

impl Writes {
    fn latency(self, DiskLatency { log, meta }: DiskLatency) -> (u64, u64) {
        if self.meta && (!self.log || meta.1 > log.1) { meta } else { log }
    }
}

// Keys of the random streams for the delays before and after an fsync. The values are arbitrary.
const BEFORE_LOG_SYNC: u64 = 0x109;
const AFTER_LOG_SYNC: u64 = 0x10a;

/// The dependencies of a process's storage.
#[derive(Clone)]
pub struct StorageContext {
    /// The executor.
    pub executor: Arc<Executor>,
    /// Receives storage events.
    pub observer: Arc<Observer>,
    /// The process.
    pub pid: ProcessId,
    /// The disk of the process.
    pub disk: SimDisk,
    /// Tracks what was written and what is durable.
    pub durability: Arc<Mutex<DurabilityTracker>>,
    /// The disk latency, which can change while the node runs.
    pub latency: Arc<Mutex<DiskLatency>>,
    /// The log segment size.
    pub segment_bytes: u64,
    /// The faults that are scheduled on this node. The storage consults them to distinguish
    /// injected read errors from unexpected ones.
    pub armed_faults: Arc<Mutex<ArmedFaults>>,
}

impl StorageContext {
    /// Sleeps for a random time within `latency`. The delay is deterministic: it depends only on
    /// the seed, the process, `purpose` and `number`, which is the sequence number of the
    /// operation.
    fn simulate_latency(&self, purpose: u64, number: u64, latency: (u64, u64)) -> Sleep {
        let key = KeyedRng::new(self.executor.seed, purpose).with(self.pid.node as u64);
        let micros = key.with(self.pid.epoch).with(number).within(latency.0, latency.1);
        self.executor.sleep(Some(self.pid.node), Duration::from_micros(micros))
    }

    /// Records that the log returns `error` to the node, which must not use the log again.
    fn on_fatal_error(&self, error: &StorageError, has_failed: &AtomicBool) {
        if self.executor.is_alive(self.pid) {
            let mut durability = self.durability.lock();
            durability.on_log_failed();
            durability.on_result_returned_to_node(&Err(error.clone()));
            has_failed.store(true, Ordering::Relaxed);
        }
    }
}

/// Returns the log directory.
pub fn log_dir() -> PathBuf {
    Path::new(DATA_DIR).join("log")
}

/// The work queue of a simulated disk thread.
struct JobQueue<T>(Mutex<(VecDeque<T>, Option<Waker>)>);

impl<T> Default for JobQueue<T> {
    fn default() -> Self {
        Self(Mutex::new((VecDeque::new(), None)))
    }
}

impl<T> JobQueue<T> {
    fn push(&self, job: T) {
        let mut jobs = self.0.lock();
        jobs.0.push_back(job);
        let waker = jobs.1.take();
        drop(jobs);
        if let Some(waker) = waker {
            waker.wake();
        }
    }

    async fn take_all(&self) -> Vec<T> {
        std::future::poll_fn(|context| {
            let mut jobs = self.0.lock();
            if jobs.0.is_empty() {
                jobs.1 = Some(context.waker().clone());
                return Poll::Pending;
            }
            Poll::Ready(jobs.0.drain(..).collect())
        })
        .await
    }
}

/// The log engine of a process.
pub struct SimLogEngine {
    context: StorageContext,
    wal: Arc<Mutex<DataDirEngine>>,
    /// Whether the disk thread has been started. The first `open` starts it.
    has_thread: bool,
    /// The fsync requests that are queued for the disk thread.
    syncs: Arc<JobQueue<(SyncCallback, Writes)>>,
    /// The writes since the last fsync request.
    unsynced: Arc<Mutex<Writes>>,
    /// Whether a failed write or fsync has been reported to the node.
    has_failed: Arc<AtomicBool>,
}

impl SimLogEngine {
    /// Creates an engine, which opens the data directory when the first group is opened.
    pub fn new(context: StorageContext) -> Self {
        let options = WalOptions { segment_bytes: context.segment_bytes, ..WalOptions::default() };
        let log = slog::Logger::root(slog::Discard, slog::o!());
        let env = process_env(&context.executor, context.pid, log.clone());
        let wal =
            DataDirEngine::new(Arc::new(context.disk.clone()), Path::new(DATA_DIR), options, log);
        // Segment files are preallocated on a worker thread of `env`.
        let wal = wal.preallocate_on(env);
        let wal = Arc::new(Mutex::new(wal));
        let (syncs, unsynced, has_failed) = Default::default();
        Self { context, wal, has_thread: false, syncs, unsynced, has_failed }
    }

    /// Returns the data directory.
    pub fn dir(&self) -> DataDir {
        self.wal.lock().dir()
    }

    fn open_and_read(&self, group: &GroupId) -> Result<(OpenedLog, DiskLog), StorageError> {
        let opened = self.wal.lock().open(group)?;
        let (first, last) = (opened.recovered.first, opened.recovered.last);
        let log = DiskLog::new(first, read_all(&*opened.reader, first, last)?);
        Ok((opened, log))
    }

    fn start_thread(&self) {
        let (wal, syncs, has_failed) =
            (self.wal.clone(), self.syncs.clone(), self.has_failed.clone());
        let task = Box::pin(run_syncs(self.context.clone(), wal, syncs, has_failed));
        self.context.executor.spawn(Some(self.context.pid), "log disk", task);
    }
}

/// Runs the disk thread. One fsync completes all requests that were waiting for it.
async fn run_syncs(
    context: StorageContext,
    wal: Arc<Mutex<DataDirEngine>>,
    jobs: Arc<JobQueue<(SyncCallback, Writes)>>,
    has_failed: Arc<AtomicBool>,
) {
    let mut sync_count = 0;
    loop {
        let callbacks = jobs.take_all().await;
        sync_count += 1;
        let writes = Writes {
            log: callbacks.iter().any(|(_, writes)| writes.log),
            meta: callbacks.iter().any(|(_, writes)| writes.meta),
        };
        let latency = writes.latency(*context.latency.lock());
        context.simulate_latency(BEFORE_LOG_SYNC, sync_count, latency).await;
        let (result, op_number) = run_to_completion(&context.disk, |done| wal.lock().sync(done));
        if !context.executor.is_alive(context.pid) {
            return;
        }
        context.durability.lock().on_log_synced(op_number, &result);
        context.simulate_latency(AFTER_LOG_SYNC, sync_count, latency).await;
        context.durability.lock().on_result_returned_to_node(&result);
        for (done, _) in callbacks {
            done.finish(result.clone());
        }
        has_failed.fetch_or(result.is_err(), Ordering::Relaxed);
    }
}

/// Runs a storage operation by calling `start` with a completion token. The real storage always
/// completes the token before `start` returns.
///
/// Returns the result, and the number of the latest disk operation at the moment of completion.
/// That number is read in the token's callback, because the log may write more between completing
/// the token and returning.
fn run_to_completion(
    disk: &SimDisk,
    start: impl FnOnce(SyncCallback),
) -> (Result<(), StorageError>, u64) {
    let outcome = Arc::new(Mutex::new((Ok(()), 0)));
    let (slot, disk) = (Arc::clone(&outcome), disk.clone());
    start(SyncCallback::new(move |result| *slot.lock() = (result, disk.last_op_number())));
    let outcome = outcome.lock();
    outcome.clone()
}

impl LogEngine for SimLogEngine {
    fn open(&mut self, group: &GroupId) -> Result<OpenedLog, StorageError> {
        // The log verifies old entries only when they are read, and repairs them when the group is
        // opened again. The checks need all entries, so do both now.
        let (mut opened, recovered_log) = match self.open_and_read(group) {
            Err(StorageError::Corrupt { .. }) => self.open_and_read(group)?,
            result => result?,
        };
        if !std::mem::replace(&mut self.has_thread, true) {
            self.start_thread();
        }
        let meta = opened.storage.load_meta()?.as_deref().map(RaftMeta::decode).transpose()?;
        let (context, recovered) = (&self.context, &opened.recovered);
        let (op, mut durability) = (context.disk.last_op_number(), context.durability.lock());
        match &recovered.data_loss {
            Some(loss) => durability.on_log_opened_with_loss(&recovered_log, loss, op),
            None => durability.on_log_opened(&recovered_log, op),
        }
        durability.on_meta_loaded(meta.as_ref(), recovered.data_loss.is_some(), op);
        drop(durability);
        // If the log is empty, its last term is known only if it was never compacted.
        let last_term = recovered.terms.last().map(|&(_, term)| term);
        let last_term =
            last_term.or_else(|| (recovered.first == LogIndex(1)).then_some(Term::ZERO));
        opened.storage = Box::new(SimLog {
            inner: opened.storage,
            context: self.context.clone(),
            last_term,
            unsynced: Arc::clone(&self.unsynced),
            has_failed: Arc::clone(&self.has_failed),
        });
        Ok(opened)
    }

    fn sync(&mut self, done: SyncCallback) {
        self.syncs.push((done, std::mem::take(&mut *self.unsynced.lock())));
    }

    fn maintain(&mut self) -> Result<Vec<(GroupId, LogIndex)>, StorageError> {
        let result = self.wal.lock().maintain();
        if let Err(error) = &result {
            self.context.on_fatal_error(error, &self.has_failed);
        }
        result
    }

    fn usage(&self) -> LogUsage {
        self.wal.lock().usage()
    }

    fn flush(&mut self) -> Result<(), StorageError> {
        let result = self.wal.lock().flush();
        if self.context.executor.is_alive(self.context.pid) {
            self.context
                .durability
                .lock()
                .on_log_flushed(self.context.disk.last_op_number(), &result);
        }
        result
    }

    fn check_files(&mut self) -> Result<(), StorageError> {
        self.wal.lock().check_files()
    }

    fn close(&mut self) -> Result<(), StorageError> {
        self.wal.lock().close()
    }
}

fn read_all(
    reader: &dyn LogReader,
    first: LogIndex,
    last: LogIndex,
) -> Result<Vec<Fingerprint>, StorageError> {
    const BATCH_LIMIT: ReadLimit = ReadLimit { entries: 4096, bytes: 1 << 22 };
    let (mut fingerprints, mut next, mut batch) = (Vec::new(), first, Vec::new());
    while next <= last {
        batch.clear();
        reader.read(next, BATCH_LIMIT, &mut batch)?;
        let Some(last_entry) = batch.last() else { break };
        next = last_entry.id.index.next();
        fingerprints.extend(batch.iter().map(Fingerprint::from_entry));
    }
    Ok(fingerprints)
}

struct SimLog {
    inner: Box<dyn LogStorage>,
    context: StorageContext,
    /// The term of the last entry, if known.
    last_term: Option<Term>,
    unsynced: Arc<Mutex<Writes>>,
    has_failed: Arc<AtomicBool>,
}

impl SimLog {
    /// Records the `result` of a change to the entries, and returns it. A failed write may be
    /// partially on disk, but never counts as durable.
    fn record_result(&self, result: Result<(), StorageError>) -> Result<(), StorageError> {
        self.unsynced.lock().log = true;
        match &result {
            Ok(()) => {}
            Err(StorageError::Full { appended, .. }) => {
                if self.context.executor.is_alive(self.context.pid) {
                    self.context.durability.lock().on_disk_full(*appended);
                }
            }
            Err(error) => self.context.on_fatal_error(error, &self.has_failed),
        }
        result
    }

    fn check_not_failed(&self) {
        if self.has_failed.load(Ordering::Relaxed) {
            self.context.executor.fail("fail_stop: the log was used after a failure");
        }
    }
}

impl RaftMetaStorage for SimLog {
    fn load_meta(&self) -> Result<Option<Bytes>, StorageError> {
        self.inner.load_meta()
    }

    fn save_meta(&mut self, bytes: &[u8]) -> Result<(), StorageError> {
        self.check_not_failed();
        let meta = RaftMeta::decode(bytes)?;
        self.context.observer.observe(&Observation::SavesMeta { node: self.context.pid.node });
        self.unsynced.lock().meta = true;
        let result = self.inner.save_meta(bytes);
        match &result {
            Err(error) if error.is_full() => return result,
            Err(error) => self.context.on_fatal_error(error, &self.has_failed),
            Ok(()) => {}
        }
        // A write that has failed, or was interrupted by a crash, may be on the disk too.
        self.context.durability.lock().on_meta_written(&meta);
        result
    }
}

impl LogStorage for SimLog {
    fn append(&mut self, entries: &[LogEntry]) -> Result<(), StorageError> {
        self.check_not_failed();
        let (node, prev_term) = (self.context.pid.node, self.last_term);
        self.context.observer.observe(&Observation::Appends { node, prev_term, entries });
        self.context.durability.lock().on_log_appended(entries);
        let result = self.inner.append(entries);
        let appended_entries = if let Err(StorageError::Full { appended, .. }) = &result {
            &entries[..*appended]
        } else {
            entries
        };
        self.last_term = appended_entries.last().map(|entry| entry.id.term).or(prev_term);
        self.record_result(result)
    }

    fn truncate_prefix(&mut self, first_kept: LogIndex) -> Result<(), StorageError> {
        let node = self.context.pid.node;
        self.context.observer.observe(&Observation::Compacts { node, first_kept });
        self.context.durability.lock().on_log_compacted(first_kept);
        let result = self.inner.truncate_prefix(first_kept);
        self.record_result(result)
    }

    fn truncate_suffix(&mut self, last_kept: LogIndex) -> Result<(), StorageError> {
        let node = self.context.pid.node;
        self.context.observer.observe(&Observation::Truncates { node, last_kept });
        self.last_term = None;
        self.context.durability.lock().on_log_truncated(last_kept);
        let result = self.inner.truncate_suffix(last_kept);
        self.record_result(result)
    }

    fn reset(&mut self, next: LogIndex) -> Result<(), StorageError> {
        let node = self.context.pid.node;
        self.context.observer.observe(&Observation::Resets { node, next });
        self.last_term = None;
        self.context.durability.lock().on_log_reset(next);
        let result = self.inner.reset(next);
        self.record_result(result)
    }

    fn clear_data_loss(&mut self) -> Result<(), StorageError> {
        self.inner.clear_data_loss()
    }
}
