//! The real write-ahead log, which also stores the term and vote, on a simulated disk with latency.
//!
//! A [`DurabilityTracker`] tracks what was written and what is durable. It determines durability
//! from the simulated disk, so it also detects a log that reports an fsync too early.

use std::collections::VecDeque;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::task::{Poll, Waker};
use std::time::Duration;

use bytes::Bytes;
use jraft_core::storage::{
    LogEngine, LogEntry, LogReader, LogStorage, LogUsage, OpenedLog, RaftMeta, RaftMetaStorage,
    ReadLimit, Recovered, StorageError, SyncCallback,
};
use jraft_core::{GroupId, LogId, LogIndex, Term};
use jraft_storage::sim_disk::SimDisk;
use jraft_storage::{DataDir, DataDirEngine, WalOptions};
use parking_lot::{Mutex, MutexGuard};

use crate::checks::Observation;
use crate::checks::disk_log::{DiskLog, Fingerprint};
use crate::checks::record::{DATA_DIR, DurabilityTracker};
use crate::executor::env::{Sleep, process_env};
use crate::executor::{Executor, ProcessId};
use crate::fault::armed::ArmedFaults;
use crate::group::SimGroup;
use crate::plan::DiskLatency;
use crate::rng::KeyedRng;

/// The kinds of writes that an fsync covers.
#[derive(Clone, Copy, Default)]
struct Writes {
    log: bool,
    meta: bool,
}

impl Writes {
    fn latency(self, DiskLatency { log, meta }: DiskLatency) -> (u64, u64) {
        let (_, max_log) = log;
        let (_, max_meta) = meta;
        if self.meta && (!self.log || max_meta > max_log) { meta } else { log }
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
    /// The process.
    pub pid: ProcessId,
    /// The disk of the process.
    pub disk: SimDisk,
    /// The disk latency, which can change while the node runs.
    pub latency: Arc<Mutex<DiskLatency>>,
    /// The faults that are scheduled on this node. The storage consults them to distinguish
    /// injected read errors from unexpected ones.
    pub armed_faults: Arc<Mutex<ArmedFaults>>,
}

impl StorageContext {
    /// Sleeps for a random time within `latency`. The delay is deterministic: it depends only on
    /// the seed, the process, `purpose` and `number`, which is the sequence number of the
    /// operation.
    fn simulate_latency(&self, purpose: u64, number: u64, latency: (u64, u64)) -> Sleep {
        let (min_micros, max_micros) = latency;
        let key = KeyedRng::new(self.executor.seed, purpose).with(self.pid.node as u64);
        let micros = key.with(self.pid.epoch).with(number).within(min_micros, max_micros);
        self.executor.sleep(Some(self.pid.node), Duration::from_micros(micros))
    }
}

/// The work queue of a simulated disk thread.
struct JobQueue<T>(Mutex<QueueState<T>>);

struct QueueState<T> {
    jobs: VecDeque<T>,
    /// Wakes the thread if it is waiting for a job.
    waker: Option<Waker>,
}

impl<T> Default for JobQueue<T> {
    fn default() -> Self {
        Self(Mutex::new(QueueState { jobs: VecDeque::new(), waker: None }))
    }
}

impl<T> JobQueue<T> {
    fn push(&self, job: T) {
        let mut state = self.0.lock();
        state.jobs.push_back(job);
        let waker = state.waker.take();
        drop(state);
        if let Some(waker) = waker {
            waker.wake();
        }
    }

    async fn take_all(&self) -> Vec<T> {
        std::future::poll_fn(|context| {
            let mut state = self.0.lock();
            if state.jobs.is_empty() {
                state.waker = Some(context.waker().clone());
                return Poll::Pending;
            }
            Poll::Ready(state.jobs.drain(..).collect())
        })
        .await
    }
}

/// The log of a process, as its engine, its disk thread and the writers of its groups share it.
pub struct SimWal {
    context: StorageContext,
    engine: Mutex<DataDirEngine>,
    /// The groups that this process has opened.
    opened: Mutex<Vec<Arc<SimGroup>>>,
    /// The fsync requests that are queued for the disk thread.
    syncs: JobQueue<(SyncCallback, Writes)>,
    /// The writes since the last fsync request.
    unsynced: Mutex<Writes>,
    /// Whether a failed write or fsync has been reported to the process.
    has_failed: AtomicBool,
}

impl SimWal {
    /// Creates a log, which opens the data directory when the first group is opened.
    pub fn new(context: StorageContext, options: WalOptions) -> Arc<Self> {
        let log = slog::Logger::root(slog::Discard, slog::o!());
        let env = process_env(&context.executor, context.pid, log.clone());
        let disk = Arc::new(context.disk.clone());
        let engine = DataDirEngine::new(disk, Path::new(DATA_DIR), options, log);
        Arc::new(Self {
            context,
            // Segment files are preallocated on a worker thread of `env`.
            engine: Mutex::new(engine.preallocate_on(env)),
            opened: Mutex::default(),
            syncs: JobQueue::default(),
            unsynced: Mutex::default(),
            has_failed: AtomicBool::new(false),
        })
    }

    /// Returns the data directory.
    pub fn dir(&self) -> DataDir {
        self.engine.lock().dir()
    }

    /// Returns the size of the log.
    pub fn usage(&self) -> LogUsage {
        self.engine.lock().usage()
    }

    /// Calls `record` with the tracker of each opened group, unless the process has ended.
    fn track_all(&self, record: impl Fn(&mut DurabilityTracker)) {
        if self.context.executor.is_alive(self.context.pid) {
            for group in &*self.opened.lock() {
                record(&mut group.members[self.context.pid.node].durability.lock());
            }
        }
    }

    /// Records that the log returns `error` to the process, which must not use the log again.
    fn on_fatal_error(&self, error: &StorageError) {
        self.track_all(|durability| {
            durability.on_log_failed();
            durability.on_result_returned_to_node(&Err(error.clone()));
            self.has_failed.store(true, Ordering::Relaxed);
        });
    }

    /// Runs the disk thread. One fsync completes all requests that were waiting for it.
    async fn run_syncs(self: Arc<Self>) {
        let context = &self.context;
        for sync_count in 1.. {
            let callbacks = self.syncs.take_all().await;
            let writes = Writes {
                log: callbacks.iter().any(|(_, writes)| writes.log),
                meta: callbacks.iter().any(|(_, writes)| writes.meta),
            };
            let latency = writes.latency(*context.latency.lock());
            context.simulate_latency(BEFORE_LOG_SYNC, sync_count, latency).await;
            let (result, op_number) =
                run_to_completion(&context.disk, |done| self.engine.lock().sync(done));
            if !context.executor.is_alive(context.pid) {
                return;
            }

            self.track_all(|durability| durability.on_log_synced(op_number, &result));
            context.simulate_latency(AFTER_LOG_SYNC, sync_count, latency).await;
            self.track_all(|durability| durability.on_result_returned_to_node(&result));
            for (done, _) in callbacks {
                done.finish(result.clone());
            }
            self.has_failed.fetch_or(result.is_err(), Ordering::Relaxed);
        }
    }

    /// Opens the log of `group`, and returns it with its entries.
    fn open_and_read(&self, group: &SimGroup) -> Result<(OpenedLog, DiskLog), StorageError> {
        let opened = self.engine.lock().open(&group.id)?;
        let Recovered { first, last, terms, .. } = &opened.recovered;
        if !self.context.armed_faults.lock().has_latent_corruption {
            let log = DiskLog::new(*first, read_all(&*opened.reader, *first, *last)?);
            return Ok((opened, log));
        }
        // Reading would reveal the corruption, which the member must find by itself.
        let durability = group.members[self.context.pid.node].durability.lock();
        let written = (first.0..=last.0).map(LogIndex).map(|index| {
            let term = terms.iter().rfind(|(start, _)| *start <= index).map(|(_, term)| *term);
            let id = LogId::new(index, term.unwrap_or_default());
            durability.written_entry(id).unwrap_or(Fingerprint { id, hash: 0 })
        });
        let log = DiskLog::new(*first, written.collect());
        Ok((opened, log))
    }
}

/// The log engine of a process.
pub struct SimLogEngine {
    /// The log.
    pub wal: Arc<SimWal>,
    /// All groups of the run.
    pub groups: Vec<Arc<SimGroup>>,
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
    let slot = Arc::clone(&outcome);
    let disk = disk.clone();
    start(SyncCallback::new(move |result| *slot.lock() = (result, disk.last_op_number())));
    let outcome = outcome.lock();
    outcome.clone()
}

impl LogEngine for SimLogEngine {
    fn open(&mut self, id: &GroupId) -> Result<OpenedLog, StorageError> {
        let wal = &self.wal;
        let context = &self.wal.context;
        let group = self.groups.iter().find(|group| group.id == *id).expect("a simulated group");
        let is_stored = || Ok(wal.engine.lock().groups()?.contains(id));
        group.on_log_opening(context.pid.node, is_stored)?;
        // The log verifies old entries only when they are read, and repairs them when the group is
        // opened again. The checks need all entries, so do both now.
        let (mut opened, recovered_log) = match wal.open_and_read(group) {
            Err(StorageError::Corrupt { .. }) => wal.open_and_read(group)?,
            result => result?,
        };
        let mut groups = wal.opened.lock();
        if groups.is_empty() {
            let task = Box::pin(Arc::clone(wal).run_syncs());
            context.executor.spawn(Some(context.pid), "log disk", task);
        }
        groups.retain(|other| other.number != group.number);
        groups.push(Arc::clone(group));
        drop(groups);

        let meta = opened.storage.load_meta()?.as_deref().map(RaftMeta::decode).transpose()?;
        let recovered = &opened.recovered;
        let op = context.disk.last_op_number();
        let mut durability = group.members[context.pid.node].durability.lock();
        durability.set_directory_id(recovered.incarnation);
        match &recovered.data_loss {
            Some(loss) => durability.on_log_opened_with_loss(&recovered_log, loss, op),
            None => durability.on_log_opened(&recovered_log, op),
        }
        durability.on_meta_loaded(meta.as_ref(), recovered.data_loss.is_some(), op);
        durability.snapshot_dir = wal.dir().snapshot_dir(id).unwrap_or_default();
        drop(durability);

        // If the log is empty, its last term is known only if it was never compacted.
        let last_term = recovered.terms.last().map(|&(_, term)| term);
        let last_term =
            last_term.or_else(|| (recovered.first == LogIndex(1)).then_some(Term::ZERO));
        opened.storage = Box::new(SimLog {
            inner: opened.storage,
            wal: Arc::clone(wal),
            group: Arc::clone(group),
            last_term,
        });
        Ok(opened)
    }

    fn remove(&mut self, group: &GroupId) -> Result<(), StorageError> {
        self.wal.engine.lock().remove(group)
    }

    fn sync(&mut self, done: SyncCallback) {
        self.wal.syncs.push((done, std::mem::take(&mut *self.wal.unsynced.lock())));
    }

    fn maintain(&mut self) -> Result<Vec<(GroupId, LogIndex)>, StorageError> {
        let result = self.wal.engine.lock().maintain();
        if let Err(error) = &result {
            self.wal.on_fatal_error(error);
        }
        result
    }

    fn usage(&self) -> LogUsage {
        self.wal.usage()
    }

    fn flush(&mut self) -> Result<(), StorageError> {
        let result = self.wal.engine.lock().flush();
        let op = self.wal.context.disk.last_op_number();
        self.wal.track_all(|durability| durability.on_log_flushed(op, &result));
        result
    }

    fn check_files(&mut self) -> Result<(), StorageError> {
        self.wal.engine.lock().check_files()
    }

    fn close(&mut self) -> Result<(), StorageError> {
        self.wal.engine.lock().close()
    }
}

fn read_all(
    reader: &dyn LogReader,
    first: LogIndex,
    last: LogIndex,
) -> Result<Vec<Fingerprint>, StorageError> {
    const BATCH_LIMIT: ReadLimit = ReadLimit { entries: 4096, bytes: 1 << 22 };
    let mut fingerprints = Vec::new();
    let mut next = first;
    let mut batch = Vec::new();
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
    wal: Arc<SimWal>,
    group: Arc<SimGroup>,
    /// The term of the last entry, if known.
    last_term: Option<Term>,
}

impl SimLog {
    fn node(&self) -> usize {
        self.wal.context.pid.node
    }

    fn durability(&self) -> MutexGuard<'_, DurabilityTracker> {
        self.group.members[self.node()].durability.lock()
    }

    /// Records the `result` of a change to the entries, and returns it. A failed write may be
    /// partially on disk, but never counts as durable.
    fn record_result(&self, result: Result<(), StorageError>) -> Result<(), StorageError> {
        self.wal.unsynced.lock().log = true;
        match &result {
            Ok(()) => {}
            Err(StorageError::Full { appended, .. }) => {
                if self.wal.context.executor.is_alive(self.wal.context.pid) {
                    self.durability().on_disk_full(*appended);
                }
            }
            Err(error) => self.wal.on_fatal_error(error),
        }
        result
    }

    fn check_not_failed(&self) {
        if self.wal.has_failed.load(Ordering::Relaxed) {
            self.group.fail("fail_stop: the log was used after a failure");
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
        self.group.observe(&Observation::SavesMeta { node: self.node() });
        self.wal.unsynced.lock().meta = true;
        let result = self.inner.save_meta(bytes);
        match &result {
            Err(error) if error.is_full() => return result,
            Err(error) => self.wal.on_fatal_error(error),
            Ok(()) => {}
        }
        // A write that has failed, or was interrupted by a crash, may be on the disk too.
        self.durability().on_meta_written(&meta);
        result
    }
}

impl LogStorage for SimLog {
    fn append(&mut self, entries: &[LogEntry]) -> Result<(), StorageError> {
        self.check_not_failed();
        let node = self.node();
        let prev_term = self.last_term;
        self.group.observe(&Observation::Appends { node, prev_term, entries });
        self.durability().on_log_appended(entries);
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
        let node = self.node();
        self.group.observe(&Observation::Compacts { node, first_kept });
        self.durability().on_log_compacted(first_kept);
        let result = self.inner.truncate_prefix(first_kept);
        self.record_result(result)
    }

    fn truncate_suffix(&mut self, last_kept: LogIndex) -> Result<(), StorageError> {
        let node = self.node();
        self.group.observe(&Observation::Truncates { node, last_kept });
        self.last_term = None;
        self.durability().on_log_truncated(last_kept);
        let result = self.inner.truncate_suffix(last_kept);
        self.record_result(result)
    }

    fn reset(&mut self, next: LogIndex) -> Result<(), StorageError> {
        let node = self.node();
        self.group.observe(&Observation::Resets { node, next });
        self.last_term = None;
        self.durability().on_log_reset(next);
        let result = self.inner.reset(next);
        self.record_result(result)
    }

    fn clear_data_loss(&mut self) -> Result<(), StorageError> {
        self.inner.clear_data_loss()
    }
}
