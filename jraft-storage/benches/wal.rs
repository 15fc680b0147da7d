//! Compares the WAL with a plain preallocated file that receives the same bytes, appending and
//! syncing batches of 1, 32 and 256 entries.
//!
//! It first measures writes to recycled segment files, as on a node that has compacted its log. It
//! then measures writes to newly created segment files, as on a new node. Finally it measures
//! the time to open a log of 1 GiB.
//!
//! Run `cargo bench -p jraft-storage [-- DIR SECONDS]`, where `SECONDS` is the time per case.

#![allow(clippy::disallowed_methods, reason = "a benchmark measures time")]
#![allow(clippy::print_stdout, clippy::unwrap_used, reason = "a command-line benchmark")]
#![allow(missing_docs, reason = "not a library")]

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::task::{Context, Waker};
use std::time::{Duration, Instant, SystemTime};

use bytes::Bytes;
use jraft_spi::env::{BoxFuture, Clock, Env, MonoTime, SeededRng, SpawnTarget, Spawner};
use jraft_spi::storage::{LogEngine, LogStorage, ReadLimit, SyncCallback};
use jraft_spi::{LogEntry, LogId, LogIndex, Term};
use jraft_storage::{DataDirEngine, Disk, DiskFile, RealDisk, WalOptions};

const SEGMENT_BYTES: u64 = 64 << 20;
/// The bytes that the WAL adds to a run of entries: a record header and a checksum.
const RECORD_OVERHEAD: usize = 36;
const ENTRY_OVERHEAD: usize = 8;
const BATCH_HEADER_BYTES: usize = 48;

struct Wal {
    engine: DataDirEngine,
    storage: Box<dyn LogStorage>,
    /// Whether each round fsyncs, rather than only flushing.
    syncs: bool,
    /// Whether old entries are compacted periodically.
    compacts: bool,
    next_index: u64,
    first_index: u64,
}

/// The baseline: a preallocated file that is overwritten sequentially.
struct PlainFile {
    file: Arc<dyn DiskFile>,
    offset: u64,
    bytes: Vec<u8>,
}

fn main() {
    let args: Vec<String> = std::env::args().skip(1).filter(|arg| !arg.starts_with("--")).collect();
    let dir = args.first().map_or_else(|| tempfile::tempdir().unwrap().keep(), PathBuf::from);
    let seconds: f64 = args.get(1).map_or(0.5, |text| text.parse().unwrap());
    let window = Duration::from_secs_f64(seconds);
    println!("directory {}", dir.display());
    bench_encoding(&dir.join("encoding"));
    bench_many_groups(&dir.join("groups"));
    bench_recycled_segments(&dir, window);
    bench_new_segments(&dir, window);
    bench_recovery(&dir.join("reopen"));
    std::fs::remove_dir_all(&dir).unwrap();
}

fn bench_recycled_segments(dir: &Path, window: Duration) {
    print_header("recycled segments");
    for bytes in [16, 256, 4096] {
        for batch in [1, 32, 256] {
            let mut wal = Wal::open(&dir.join(format!("wal-{bytes}-{batch}")));
            let mut baseline = PlainFile::open(&dir.join("plain"), encoded_size(batch, bytes));
            wal.warm_up();
            let payload = payload(bytes);
            // Alternate between the WAL and the baseline, so that variations in disk speed affect
            // both equally.
            let (mut wal_samples, mut plain_samples) = (Vec::new(), Vec::new());
            for _ in 0..6 {
                measure(window / 6, &mut wal_samples, || wal.run_round(batch as u64, &payload));
                measure(window / 6, &mut plain_samples, || baseline.run_round());
            }
            print_row(bytes, batch, wal_samples, plain_samples);
            wal.engine.close().unwrap();
        }
    }
}

/// Measures a new log without compaction. Rounds are not interleaved with those of the baseline. If
/// they were, the WAL's background file worker would preallocate segments during the baseline's
/// rounds, which would hide the cost of preallocation.
fn bench_new_segments(dir: &Path, window: Duration) {
    print_header("new segments");
    for bytes in [16, 256, 4096] {
        for batch in [1, 32, 256] {
            let payload = payload(bytes);
            let (mut wal_samples, mut plain_samples) = (Vec::new(), Vec::new());
            for _ in 0..3 {
                let path = dir.join("new");
                let mut wal = Wal::open(&path);
                wal.compacts = false;
                measure(window, &mut wal_samples, || wal.run_round(batch as u64, &payload));
                // Stop the WAL's file worker before measuring the baseline.
                drop(wal);
                std::fs::remove_dir_all(path).unwrap();
                let mut baseline = PlainFile::open(&dir.join("plain"), encoded_size(batch, bytes));
                measure(window, &mut plain_samples, || baseline.run_round());
            }
            print_row(bytes, batch, wal_samples, plain_samples);
        }
    }
}

/// Returns about how many bytes the WAL writes for one batch.
const fn encoded_size(entries: usize, payload_bytes: usize) -> usize {
    BATCH_HEADER_BYTES + RECORD_OVERHEAD + entries * (payload_bytes + ENTRY_OVERHEAD)
}

fn print_header(label: &str) {
    println!(
        "{label}\n{:>6} {:>5} {:>12} {:>9} {:>9} {:>12} {:>9} {:>9} {:>7}",
        "bytes", "batch", "wal op/s", "p50 us", "p99 us", "plain op/s", "p50 us", "p99 us", "ratio"
    );
}

fn print_row(bytes: usize, batch: usize, wal_samples: Vec<f64>, plain_samples: Vec<f64>) {
    let (wal, baseline) =
        (Stats::from_samples(wal_samples, batch), Stats::from_samples(plain_samples, batch));
    println!(
        "{bytes:>6} {batch:>5} {:>12.0} {:>9.1} {:>9.1} {:>12.0} {:>9.1} {:>9.1} {:>7.2}",
        wal.rate,
        wal.p50,
        wal.p99,
        baseline.rate,
        baseline.p50,
        baseline.p99,
        wal.rate / baseline.rate
    );
}

fn bench_encoding(dir: &Path) {
    let mut wal = Wal::open(dir);
    wal.syncs = false;
    for bytes in [16, 256, 4096] {
        let payload = payload(bytes);
        let mut min_secs = f64::MAX;
        for _ in 0..40 {
            let batch = wal.batch(256, &payload);
            let start = Instant::now();
            wal.storage.append(&batch).unwrap();
            min_secs = min_secs.min(start.elapsed().as_secs_f64() / 256.0);
            wal.sync();
        }
        println!("append without sync, {bytes} bytes: {:.0} ns/entry", min_secs * 1e9);
    }
    wal.engine.close().unwrap();
}

/// Measures the common case with many groups: each append has one small entry.
fn bench_many_groups(dir: &Path) {
    let mut wal = Wal::open(dir);
    let mut open = |number| wal.engine.open(&format!("group-{number}").parse().unwrap()).unwrap();
    let mut logs: Vec<_> = (0..1000).map(&mut open).collect();
    let (payload, mut samples) = (payload(16), Vec::new());
    for _ in 0..200 {
        let batch = wal.batch(1, &payload);
        let start = Instant::now();
        logs.iter_mut().for_each(|log| log.storage.append(&batch).unwrap());
        samples.push(start.elapsed().as_secs_f64() / logs.len() as f64);
        wal.sync();
    }
    let nanos = Stats::from_samples(samples, 1).p50 * 1e3;
    println!("append without sync, 1000 groups with one entry of 16 bytes: {nanos:.0} ns/entry");
    wal.engine.close().unwrap();
}

/// Opens and reads a log of 1 GiB. Its files are in the page cache.
fn bench_recovery(dir: &Path) {
    let mut wal = Wal::open(dir);
    wal.syncs = false;
    let payload = payload(256);
    let count = 4_100_000;
    for _ in 0..count / 1000 {
        let batch = wal.batch(1000, &payload);
        wal.storage.append(&batch).unwrap();
        wal.sync();
    }
    wal.engine.close().unwrap();
    let start = Instant::now();
    let log = slog::Logger::root(slog::Discard, slog::o!());
    let mut engine = DataDirEngine::new(disk(), dir, options(), log);
    let opened_log = engine.open(&"g".parse().unwrap()).unwrap();
    let elapsed = start.elapsed();
    assert_eq!(opened_log.recovered.last.0, count);
    println!("opening a log of {} MiB: {elapsed:?}", opened_log.recovered.bytes >> 20);
    let start = Instant::now();
    let (mut next, mut out) = (LogIndex(1), Vec::new());
    while next.0 <= count {
        out.clear();
        opened_log
            .reader
            .read(next, ReadLimit { entries: 1024, bytes: 1 << 20 }, &mut out)
            .unwrap();
        next = out.last().unwrap().id.index.next();
    }
    println!("sequential read: {:.0} ns/entry", start.elapsed().as_secs_f64() * 1e9 / count as f64);
}

impl Wal {
    fn open(dir: &Path) -> Self {
        let log = slog::Logger::root(slog::Discard, slog::o!());
        let engine = DataDirEngine::new(disk(), dir, options(), log.clone());
        let (clock, rng) = (Arc::new(ThreadEnv(Instant::now())), Arc::new(SeededRng::new(1)));
        let mut engine = engine.preallocate_on(Env::new(clock.clone(), rng, clock, log));
        let opened_log = engine.open(&"g".parse().unwrap()).unwrap();
        Self {
            engine,
            storage: opened_log.storage,
            syncs: true,
            compacts: true,
            next_index: 1,
            first_index: 1,
        }
    }

    fn batch(&mut self, count: u64, payload: &Bytes) -> Vec<LogEntry> {
        let first = self.next_index;
        self.next_index += count;
        let id = |index| LogId::new(LogIndex(index), Term(1));
        (first..self.next_index).map(|index| LogEntry::data(id(index), payload.clone())).collect()
    }

    fn sync(&mut self) {
        if self.syncs {
            self.engine.sync(SyncCallback::new(|result| result.unwrap()));
        } else {
            self.engine.flush().unwrap();
        }
    }

    /// Writes and compacts enough entries to leave segments for recycling. The time to zero-fill
    /// new files is then excluded from the measurement, as it is for the baseline.
    fn warm_up(&mut self) {
        let payload = payload(4096);
        for _ in 0..200 {
            let batch = self.batch(256, &payload);
            self.storage.append(&batch).unwrap();
            self.sync();
        }
        self.first_index = self.next_index;
        self.storage.truncate_prefix(LogIndex(self.first_index)).unwrap();
        self.sync();
    }

    /// Appends and syncs one batch, and compacts periodically so that segments are recycled.
    fn run_round(&mut self, count: u64, payload: &Bytes) {
        let batch = self.batch(count, payload);
        self.storage.append(&batch).unwrap();
        let retained_entries = (48 << 20) / (payload.len() + ENTRY_OVERHEAD) as u64;
        if self.compacts && self.next_index - self.first_index > 2 * retained_entries {
            self.first_index = self.next_index - retained_entries;
            self.storage.truncate_prefix(LogIndex(self.first_index)).unwrap();
        }
        self.sync();
    }
}

impl PlainFile {
    fn open(path: &Path, bytes: usize) -> Self {
        let file = RealDisk::new().create(path).unwrap();
        let zeros = vec![0; 1 << 20];
        for mib in 0..SEGMENT_BYTES >> 20 {
            file.write_at(mib << 20, &zeros).unwrap();
        }
        file.sync_data().unwrap();
        Self { file, offset: 0, bytes: (0..bytes).map(|i| i as u8 | 1).collect() }
    }

    fn run_round(&mut self) {
        if self.offset + self.bytes.len() as u64 > SEGMENT_BYTES {
            self.offset = 0;
        }
        self.file.write_at(self.offset, &self.bytes).unwrap();
        self.file.sync_data().unwrap();
        self.offset += self.bytes.len() as u64;
    }
}

/// A minimal clock and thread spawner for the WAL's background file worker.
#[derive(Clone, Copy)]
struct ThreadEnv(Instant);

impl Clock for ThreadEnv {
    fn now(&self) -> MonoTime {
        MonoTime::from_nanos(self.0.elapsed().as_nanos() as u64)
    }
    fn wall(&self) -> SystemTime {
        SystemTime::now()
    }
    fn sleep_until(&self, deadline: MonoTime) -> BoxFuture<'static, ()> {
        // Each task has its own thread, so it may block.
        let time = deadline.since(self.now());
        Box::pin(async move { std::thread::sleep(time) })
    }
    fn sleep_blocking(&self, time: Duration) {
        std::thread::sleep(time);
    }
}

impl Spawner for ThreadEnv {
    fn spawn(&self, _: &'static str, _: &SpawnTarget, mut task: BoxFuture<'static, ()>) {
        // Busy polling is fine: the file worker never waits for another task.
        std::thread::spawn(move || {
            while task.as_mut().poll(&mut Context::from_waker(Waker::noop())).is_pending() {}
        });
    }
}

struct Stats {
    /// Entries per second.
    rate: f64,
    p50: f64,
    p99: f64,
}

impl Stats {
    fn from_samples(mut samples: Vec<f64>, batch: usize) -> Self {
        let rate = (samples.len() * batch) as f64 / samples.iter().sum::<f64>();
        samples.sort_by(f64::total_cmp);
        let quantile = |q: f64| samples[((samples.len() - 1) as f64 * q) as usize] * 1e6;
        Self { rate, p50: quantile(0.5), p99: quantile(0.99) }
    }
}

fn measure(window: Duration, samples: &mut Vec<f64>, mut run_round: impl FnMut()) {
    let end = Instant::now() + window;
    while Instant::now() < end {
        let start = Instant::now();
        run_round();
        samples.push(start.elapsed().as_secs_f64());
    }
}

fn payload(bytes: usize) -> Bytes {
    (0..bytes).map(|i| (i * 131 + 7) as u8).collect::<Vec<u8>>().into()
}

fn options() -> WalOptions {
    WalOptions { segment_bytes: SEGMENT_BYTES, ..WalOptions::default() }
}

fn disk() -> Arc<dyn Disk> {
    Arc::new(RealDisk::new())
}
