//! Tests for the cache of open segment files.
//!
//! The helpers take these arguments: `sized_entry(index, term, payload_bytes)` and
//! `read(reader, first_index, max_entries)`.

use std::ffi::OsString;
use std::io;
use std::sync::atomic::{AtomicUsize, Ordering};

use jraft_spi::LogIndex;
use parking_lot::Mutex;

use super::*;
use crate::disk::{Disk, DiskFile, DiskLock};
use crate::testing::{new_disk, sized_entry};
use crate::wal::file_cache::{MAX_NEWEST_FILES, MAX_OLDER_FILES};

/// A disk that counts open files.
#[derive(Clone)]
struct CountingDisk {
    disk: SimDisk,
    counts: Arc<Counts>,
    /// A hook that runs once, just before the next file is opened.
    before_open: Arc<Mutex<Option<Hook>>>,
    /// A hook that runs once, after the next file is opened and before `open` returns it.
    after_open: Arc<Mutex<Option<Hook>>>,
}

type Hook = Box<dyn FnOnce() + Send>;

#[derive(Default)]
struct Counts {
    /// The number of files that are open now.
    open: AtomicUsize,
    /// The peak of `open`.
    max: AtomicUsize,
    /// The number of times that a file was opened or created.
    opened: AtomicUsize,
}

/// The counts since the previous call of `take_counts`.
struct CountsSnapshot {
    peak_open: usize,
    total_opens: usize,
}

struct CountedFile {
    file: Arc<dyn DiskFile>,
    counts: Arc<Counts>,
}

impl CountingDisk {
    fn new() -> Self {
        Self {
            disk: new_disk(),
            counts: Arc::default(),
            before_open: Arc::default(),
            after_open: Arc::default(),
        }
    }

    fn track_file(&self, file: Arc<dyn DiskFile>) -> Arc<dyn DiskFile> {
        let counts = Arc::clone(&self.counts);
        let open_count = counts.open.fetch_add(1, Ordering::Relaxed) + 1;
        counts.max.fetch_max(open_count, Ordering::Relaxed);
        counts.opened.fetch_add(1, Ordering::Relaxed);
        Arc::new(CountedFile { file, counts })
    }

    /// Returns and resets the peak number of open files and the number of opens.
    fn take_counts(&self) -> CountsSnapshot {
        let open_count = self.counts.open.load(Ordering::Relaxed);
        let max = self.counts.max.swap(open_count, Ordering::Relaxed);
        CountsSnapshot {
            peak_open: max,
            total_opens: self.counts.opened.swap(0, Ordering::Relaxed),
        }
    }

    fn open_log(&self) -> Log {
        open_at(Arc::new(self.clone()), &dir(), SMALL_SEGMENT).unwrap()
    }

    /// Returns a log with 120 entries, two per segment.
    fn log_of_many_segments(&self) -> Log {
        let mut log = self.open_log();
        for index in 1..=120 {
            log.storage.append(&[sized_entry(index, 1, 5000)]).unwrap();
        }
        log.sync().unwrap();
        log
    }

    /// Compacts a log that `log_of_many_segments` created, and waits until its old segments are
    /// retired. A retired segment no longer exists as a segment file.
    fn compact(&self, log: &mut Log) {
        log.storage.truncate_prefix(LogIndex(119)).unwrap();
        (0..40).for_each(|_| log.sync().unwrap());
        assert!(self.segment_count() <= 4, "{:?}", self.disk.paths());
    }

    fn segment_count(&self) -> usize {
        let is_segment = |path: &&PathBuf| path.extension().is_some_and(|kind| kind == "wal");
        self.disk.paths().iter().filter(is_segment).count()
    }
}

impl Drop for CountedFile {
    fn drop(&mut self) {
        self.counts.open.fetch_sub(1, Ordering::Relaxed);
    }
}

impl DiskFile for CountedFile {
    fn size(&self) -> io::Result<u64> {
        self.file.size()
    }
    fn read_at(&self, offset: u64, buf: &mut [u8]) -> io::Result<usize> {
        self.file.read_at(offset, buf)
    }
    fn write_at(&self, offset: u64, bytes: &[u8]) -> io::Result<()> {
        self.file.write_at(offset, bytes)
    }
    fn set_len(&self, len: u64) -> io::Result<()> {
        self.file.set_len(len)
    }
    fn sync_data(&self) -> io::Result<()> {
        self.file.sync_data()
    }
}

impl Disk for CountingDisk {
    fn open(&self, path: &Path) -> io::Result<Arc<dyn DiskFile>> {
        let hook = self.before_open.lock().take();
        hook.into_iter().for_each(|run| run());
        let result = self.disk.open(path).map(|file| self.track_file(file));
        let hook = self.after_open.lock().take();
        hook.into_iter().for_each(|run| run());
        result
    }
    fn create(&self, path: &Path) -> io::Result<Arc<dyn DiskFile>> {
        self.disk.create(path).map(|file| self.track_file(file))
    }
    fn rename(&self, from: &Path, to: &Path) -> io::Result<()> {
        self.disk.rename(from, to)
    }
    fn remove(&self, path: &Path) -> io::Result<()> {
        self.disk.remove(path)
    }
    fn unlink_and_open(&self, path: &Path) -> io::Result<Option<Arc<dyn DiskFile>>> {
        Ok(self.disk.unlink_and_open(path)?.map(|file| self.track_file(file)))
    }
    fn list(&self, dir: &Path) -> io::Result<Vec<OsString>> {
        self.disk.list(dir)
    }
    fn exists(&self, path: &Path) -> io::Result<bool> {
        self.disk.exists(path)
    }
    fn is_dir(&self, path: &Path) -> io::Result<bool> {
        self.disk.is_dir(path)
    }
    fn create_dir_all(&self, dir: &Path) -> io::Result<()> {
        self.disk.create_dir_all(dir)
    }
    fn remove_dir(&self, dir: &Path) -> io::Result<()> {
        self.disk.remove_dir(dir)
    }
    fn sync_dir(&self, dir: &Path) -> io::Result<()> {
        self.disk.sync_dir(dir)
    }
    fn lock(&self, file: &Path) -> Result<Box<dyn DiskLock>, StorageError> {
        self.disk.lock(file)
    }
    fn space(&self, dir: &Path) -> io::Result<crate::FileSystemSpace> {
        self.disk.space(dir)
    }
    fn used_bytes(&self, path: &Path) -> u64 {
        self.disk.used_bytes(path)
    }
    fn is_real(&self) -> bool {
        self.disk.is_real()
    }
    fn unique_id(&self) -> u64 {
        self.disk.unique_id()
    }
}

/// The maximum number of open files: the cache's limits for the newest and for older segments, plus
/// one segment that a reader is opening and one that is being preallocated.
const MAX_OPEN: usize = MAX_NEWEST_FILES + MAX_OLDER_FILES + 2;

#[test]
fn open_files_are_bounded() {
    let disk = CountingDisk::new();
    let mut log = disk.open_log();
    let written: Vec<LogEntry> = (1..=120).map(|index| sized_entry(index, 1, 5000)).collect();
    for entry in &written {
        log.storage.append(std::slice::from_ref(entry)).unwrap();
        log.sync().unwrap();
        let old_index = entry.id.index.0 / 3 + 1;
        assert_eq!(read(&*log.reader, old_index, 1), written[old_index as usize - 1..][..1]);
    }
    assert!(disk.segment_count() > 2 * MAX_OPEN, "{} segments", disk.segment_count());
    assert!(disk.take_counts().peak_open <= MAX_OPEN);
    // Read the entire log forwards, then backwards.
    assert_eq!(read(&*log.reader, 1, 200), written);
    for index in (1..=120).rev() {
        assert_eq!(read(&*log.reader, index, 1), written[index as usize - 1..][..1]);
    }
    assert!(disk.take_counts().peak_open <= MAX_OPEN);
    log.engine.close().unwrap();
    drop(log);
    assert_eq!(disk.counts.open.load(Ordering::Relaxed), 0);
    disk.take_counts();
    let mut log = disk.open_log();
    let CountsSnapshot { peak_open, total_opens } = disk.take_counts();
    assert!(peak_open <= MAX_OPEN, "{peak_open} files were open during recovery");
    assert!(total_opens <= 2 * disk.segment_count() + 2, "{total_opens} files were opened");
    assert_eq!(log.all_entries(), written);
    // Retired segments must be closed, or their space is not freed.
    disk.compact(&mut log);
    assert!(disk.counts.open.load(Ordering::Relaxed) <= 4 + MAX_OLDER_FILES);
}

#[test]
fn caches_newest_and_recently_read_files() {
    let disk = CountingDisk::new();
    let mut log = disk.open_log();
    for index in 1..=120 {
        log.storage.append(&[sized_entry(index, 1, 5000)]).unwrap();
    }
    log.sync().unwrap();
    disk.take_counts();
    for _ in 0..3 {
        // Read the entries of the newest segments, which are all cached. Each segment has two
        // entries. One of the `MAX_NEWEST_FILES` cache slots is taken by the empty segment that is
        // preallocated for the next writes.
        for index in (121 - 2 * (MAX_NEWEST_FILES as u64 - 1))..=120 {
            assert_eq!(read(&*log.reader, index, 1).len(), 1);
        }
    }
    assert_eq!(disk.take_counts().total_opens, 0);
    for _ in 0..3 {
        for index in 1..=2 * MAX_OLDER_FILES as u64 {
            assert_eq!(read(&*log.reader, index, 1).len(), 1);
        }
    }
    assert_eq!(disk.take_counts().total_opens, MAX_OLDER_FILES);
}

/// The segment is retired after the reader has located its entries, but before it opens the file.
#[test]
fn read_tolerates_segment_retired_before_open() {
    let disk = CountingDisk::new();
    let mut log = disk.log_of_many_segments();
    let reader = Arc::clone(&log.reader);
    let hook_disk = disk.clone();
    *disk.before_open.lock() = Some(Box::new(move || {
        hook_disk.compact(&mut log);
    }));
    assert_eq!(read(&*reader, 1, 9), []);
    assert!(disk.before_open.lock().is_none() && !disk.disk.paths().contains(&segment(1)));
    assert_eq!(read(&*reader, 119, 9).len(), 2);
}

/// A segment that is retired while a reader opens it must not stay in the cache, because the space
/// of a removed file is freed only when the file is closed.
#[test]
fn closes_segment_retired_during_open() {
    let disk = CountingDisk::new();
    let mut log = disk.log_of_many_segments();
    let reader = Arc::clone(&log.reader);
    let (hook_disk, expected_open) = (disk.clone(), Arc::new(AtomicUsize::new(0)));
    let hook_open_count = Arc::clone(&expected_open);
    *disk.after_open.lock() = Some(Box::new(move || {
        hook_disk.compact(&mut log);
        // Subtract the reader's file, which must be closed when the read ends.
        hook_open_count.store(hook_disk.counts.open.load(Ordering::Relaxed) - 1, Ordering::Relaxed);
        // Leak the log, so that its files stay open.
        std::mem::forget(log);
    }));
    assert_eq!(read(&*reader, 1, 9), []);
    assert_eq!(disk.counts.open.load(Ordering::Relaxed), expected_open.load(Ordering::Relaxed));
}
