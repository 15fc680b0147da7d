//! Test support: entry builders, disk helpers and a manually driven executor.

use std::cell::Cell;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::mpsc;
use std::task::{Context, Waker};
use std::time::{Duration, SystemTime};

use bytes::Bytes;
use jraft_spi::env::{BoxFuture, Clock, Env, MonoTime, SeededRng, SpawnTarget, Spawner};
use jraft_spi::storage::{
    LogEngine, LogReader, LogStorage, OpenedLog, ReadLimit, Recovered, StorageError, SyncCallback,
};
use jraft_spi::{GroupId, LogEntry, LogId, LogIndex, Term};
use parking_lot::Mutex;

pub(crate) use crate::sim_disk::{Crash, Op, SimDisk};
use crate::{DataDirEngine, Disk, WalOptions};

thread_local! {
    static EXHAUSTIVE: Cell<bool> = const { Cell::new(false) };
}

/// Returns the number of disk operations between the points at which a test simulates a crash: 3 by
/// default, or 1 within [`run_exhaustively`].
pub(crate) fn crash_point_stride() -> usize {
    if EXHAUSTIVE.get() { 1 } else { 3 }
}

/// Returns how many of `cases` to run: a sixth, or all within [`run_exhaustively`].
pub(crate) fn sample_size(cases: usize) -> usize {
    if EXHAUSTIVE.get() { cases } else { cases.div_ceil(6) }
}

/// Runs `tests` with every crash point and every case, instead of a sample.
pub(crate) fn run_exhaustively(tests: &[fn()]) {
    EXHAUSTIVE.set(true);
    tests.iter().for_each(|test| test());
    EXHAUSTIVE.set(false);
}

/// Returns a simulated disk that records its operations.
pub(crate) fn new_disk() -> SimDisk {
    let disk = SimDisk::new(/* seed */ 0x9e37_79b9);
    disk.start_recording();
    disk
}

impl SimDisk {
    pub(crate) fn paths(&self) -> Vec<PathBuf> {
        self.files().into_iter().map(|(path, _)| path).collect()
    }

    /// Calls `run` once, during the next read and before the data is fetched.
    pub(crate) fn on_next_read(&self, run: impl FnOnce() + Send + 'static) {
        let run = Mutex::new(Some(run));
        self.set_read_fault(Some(Arc::new(move |_, _, _| {
            let run = run.lock().take();
            if let Some(run) = run {
                run();
            }
            None
        })));
    }
}

pub(crate) fn null_logger() -> slog::Logger {
    slog::Logger::root(slog::Discard, slog::o!())
}

/// Returns a logger, and the lines that it has received.
pub(crate) fn capturing_logger() -> (slog::Logger, Arc<Mutex<Vec<String>>>) {
    let lines = Arc::default();
    let drain = std::panic::AssertUnwindSafe(Arc::clone(&lines));
    (slog::Logger::root(Lines(drain), slog::o!()), lines)
}

/// Collects log lines.
struct Lines(std::panic::AssertUnwindSafe<Arc<Mutex<Vec<String>>>>);

impl slog::Drain for Lines {
    type Ok = ();
    type Err = slog::Never;

    fn log(&self, record: &slog::Record<'_>, _: &slog::OwnedKVList) -> Result<(), slog::Never> {
        struct Values(String);
        impl slog::Serializer for Values {
            fn emit_arguments(
                &mut self,
                key: slog::Key,
                value: &std::fmt::Arguments<'_>,
            ) -> slog::Result {
                self.0.push_str(&format!(" {key}={value}"));
                Ok(())
            }
        }
        let mut values = Values(record.msg().to_string());
        slog::KV::serialize(&record.kv(), record, &mut values).expect("formatting must succeed");
        self.0.lock().push(values.0);
        Ok(())
    }
}

/// Returns an entry whose payload is derived from `index` and `term`.
pub(crate) fn entry(index: u64, term: u64) -> LogEntry {
    sized_entry(index, term, 4 + (index % 5) as usize * 3)
}

pub(crate) fn sized_entry(index: u64, term: u64, length: usize) -> LogEntry {
    let pattern = (index * 31 + term * 7) as u8;
    let cycle: Vec<u8> = (0..=255).map(|i| pattern.wrapping_add(i) | 1).collect();
    let mut data = cycle.repeat(length.div_ceil(cycle.len()));
    data.truncate(length);
    LogEntry::data(LogId::new(LogIndex(index), Term(term)), Bytes::from(data))
}

pub(crate) fn entries(range: std::ops::RangeInclusive<u64>, term: u64) -> Vec<LogEntry> {
    range.map(|index| entry(index, term)).collect()
}

/// Syncs `engine` and waits for the result.
pub(crate) fn sync(engine: &mut dyn LogEngine) -> Result<(), StorageError> {
    let (sender, receiver) = mpsc::channel();
    engine.sync(SyncCallback::new(move |result| sender.send(result).expect("receiver is alive")));
    receiver.recv().expect("`SyncCallback` always completes")
}

pub(crate) fn read(reader: &dyn LogReader, from: u64, count: usize) -> Vec<LogEntry> {
    let mut out = Vec::new();
    let limit = ReadLimit { entries: count, bytes: usize::MAX };
    reader.read(LogIndex(from), limit, &mut out).expect("the read must succeed");
    out
}

pub(crate) fn group(name: &str) -> GroupId {
    name.parse().expect("the group name must be valid")
}

/// Returns an engine for the directory `path`, with segments of `segment_bytes` bytes.
pub(crate) fn engine_at(disk: Arc<dyn Disk>, path: &Path, segment_bytes: u64) -> DataDirEngine {
    let options = WalOptions { segment_bytes, ..WalOptions::default() };
    DataDirEngine::new(disk, path, options, null_logger())
}

/// Returns an engine for the directory `/data`, with [`SMALL_SEGMENT`]s.
pub(crate) fn engine(disk: &SimDisk) -> DataDirEngine {
    engine_at(shared(disk.clone()), Path::new("/data"), SMALL_SEGMENT)
}

/// A small segment size, in bytes: a 4 KiB header page, 11 KiB for records, and 1 KiB of reserve.
pub(crate) const SMALL_SEGMENT: u64 = 16 * 1024;

/// An engine and the open log of its group `g`.
pub(crate) struct Log {
    pub(crate) engine: DataDirEngine,
    pub(crate) storage: Box<dyn LogStorage>,
    pub(crate) reader: Arc<dyn LogReader>,
    pub(crate) recovered: Recovered,
}

impl Log {
    pub(crate) fn open(mut engine: DataDirEngine) -> Result<Self, StorageError> {
        let OpenedLog { storage, reader, recovered, .. } = engine.open(&group("g"))?;
        Ok(Self { engine, storage, reader, recovered })
    }

    pub(crate) fn sync(&mut self) -> Result<(), StorageError> {
        sync(&mut self.engine)
    }

    /// Reads all entries, and asserts that they span the recovered index range.
    pub(crate) fn all_entries(&self) -> Vec<LogEntry> {
        let (first, last) = (self.recovered.first.0, self.recovered.last.0);
        let all_entries = read(&*self.reader, first, usize::MAX);
        assert_eq!(all_entries.len() as u64, last + 1 - first, "{:?}", self.recovered);
        all_entries
    }
}

/// Opens the group `g` in `/data`.
pub(crate) fn open(disk: &SimDisk) -> Result<Log, StorageError> {
    Log::open(engine(disk))
}

/// Opens a group as a restarting node does: if reading its log finds a corrupt entry, the group is
/// opened again, which repairs it. Returns the log and its entries.
pub(crate) fn open_and_read(
    engine: &mut DataDirEngine,
    name: &str,
) -> Result<(OpenedLog, Vec<LogEntry>), StorageError> {
    let (mut log, mut entries) = (engine.open(&group(name))?, Vec::new());
    let limit = ReadLimit { entries: usize::MAX, bytes: usize::MAX };
    if let Err(error) = log.reader.read(log.recovered.first, limit, &mut entries) {
        assert!(matches!(error, StorageError::Corrupt { .. }), "{error}");
        drop(log);
        log = engine.open(&group(name))?;
        entries = read(&*log.reader, log.recovered.first.0, usize::MAX);
    }
    assert_eq!(entries.len() as u64, log.recovered.last.0 + 1 - log.recovered.first.0);
    Ok((log, entries))
}

/// Wraps `disk` in an `Arc<dyn Disk>`.
pub(crate) fn shared<D: Disk>(disk: D) -> Arc<dyn Disk> {
    Arc::new(disk)
}

/// An executor whose tasks run only when the test polls them. Its clock advances by one millisecond
/// each time it is read, and its timers expire when they are first polled.
#[derive(Clone, Default)]
pub(crate) struct ManualExecutor(Arc<Mutex<ExecutorState>>);

#[derive(Default)]
struct ExecutorState {
    tasks: Vec<BoxFuture<'static, ()>>,
    millis: u64,
    sleep_time: Duration,
}

impl ManualExecutor {
    pub(crate) fn env(&self) -> Env {
        let executor = Arc::new(self.clone());
        Env::new(executor.clone(), Arc::new(SeededRng::new(1)), executor, null_logger())
    }

    /// Polls each task once. Returns `false` if there were none.
    pub(crate) fn poll_once(&self) -> bool {
        let mut tasks = std::mem::take(&mut self.0.lock().tasks);
        let had_tasks = !tasks.is_empty();
        let mut context = Context::from_waker(Waker::noop());
        tasks.retain_mut(|task| task.as_mut().poll(&mut context).is_pending());
        self.0.lock().tasks.append(&mut tasks);
        had_tasks
    }

    /// Runs all tasks to completion.
    pub(crate) fn run_to_completion(&self) {
        while self.poll_once() {}
    }

    /// Drops all tasks, as if the process had been killed.
    pub(crate) fn kill(&self) {
        let tasks = std::mem::take(&mut self.0.lock().tasks);
        drop(tasks);
    }

    /// Returns the total duration passed to `sleep_blocking`.
    pub(crate) fn sleep_time(&self) -> Duration {
        self.0.lock().sleep_time
    }
}

impl Clock for ManualExecutor {
    fn now(&self) -> MonoTime {
        let mut state = self.0.lock();
        state.millis += 1;
        MonoTime::from_nanos(state.millis * 1_000_000)
    }

    fn wall(&self) -> SystemTime {
        SystemTime::UNIX_EPOCH
    }

    fn sleep_until(&self, _: MonoTime) -> BoxFuture<'static, ()> {
        jraft_spi::env::ready(())
    }

    fn sleep_blocking(&self, time: Duration) {
        self.0.lock().sleep_time += time;
    }
}

impl Spawner for ManualExecutor {
    fn spawn(&self, _: &'static str, _: &SpawnTarget, task: BoxFuture<'static, ()>) {
        self.0.lock().tasks.push(task);
    }
}
