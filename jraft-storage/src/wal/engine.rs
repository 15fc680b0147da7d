//! Implements `LogEngine` and `LogStorage` on top of the WAL writer.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Weak};

use jraft_spi::entity::{GroupId, LogEntry, LogIndex};
use jraft_spi::env::Env;
use jraft_spi::storage::{LogEngine, LogStorage, OpenedLog, Recovered, StorageError, SyncCallback};
use parking_lot::Mutex;
use slog::{Logger, error};

use super::WalOptions;
use super::file_cache::FileCache;
use super::format::{DATA_START, Position};
use super::pool::Pool;
use super::reader::GroupReader;
use super::recover::{Recovery, recover};
use super::segment::Segment;
use super::shared::{Shared, Tail};
use super::worker::FileWorker;
use super::writer::{Change, Writer};
use crate::disk::{Context, Disk, create_dir_durable};

/// A [`LogEngine`] backed by a segmented write-ahead log in one directory.
///
/// It does not lock the directory or detect that the log has been deleted; prefer
/// [`DataDirEngine`](crate::DataDirEngine), which does both.
///
/// A directory holds the log of one Raft group. The file format allows several groups to share a
/// log, but this engine does not, because the entries of an idle group would prevent old segments
/// from being reclaimed.
///
/// After a failed write or fsync, every later operation fails. [`StorageError::Full`] is the
/// exception: the operation can be retried once space is available.
pub struct WalEngine {
    writer: Arc<Mutex<Writer>>,
    shared: Arc<Shared>,
    pool: Arc<Pool>,
    /// Preallocates and recycles segment files. If `None`, the thread that calls `sync` does that
    /// work, after reporting the result of the sync.
    worker: Option<FileWorker>,
    dir: PathBuf,
    /// For each recovered group that has not been opened yet, by name: the number that identifies
    /// the group in WAL records, and a summary of its log.
    recovered_groups: BTreeMap<String, (u32, Recovered)>,
    open_group: Option<OpenGroup>,
    log: Logger,
}

struct OpenGroup {
    name: GroupId,
    /// Identifies the group in WAL records.
    number: u32,
    /// A weak reference to `GroupWriter::_in_use`. The group can be reopened only after its
    /// `GroupWriter` has been dropped.
    in_use: Weak<()>,
}

struct GroupWriter {
    writer: Arc<Mutex<Writer>>,
    group: u32,
    _in_use: Arc<()>,
}

impl WalEngine {
    /// Opens the log in `dir`, creating it if necessary, and runs crash recovery.
    ///
    /// When this returns, all recovered entries are verified and durable. The caller must ensure
    /// that no other engine uses `dir`.
    ///
    /// # Errors
    ///
    /// - [`StorageError::Corrupt`] if durable data is corrupt or missing, or if a segment belongs
    ///   to another data directory.
    /// - [`StorageError::Other`] if `options.segment_bytes` is out of range, if `dir` contains an
    ///   unknown file, or if the log has an unsupported format version.
    /// - [`StorageError::Io`] or [`StorageError::Full`] if a file operation fails.
    #[expect(clippy::missing_panics_doc, reason = "`segments` is never empty")]
    pub fn open(
        disk: Arc<dyn Disk>,
        dir: impl Into<PathBuf>,
        options: WalOptions,
        log: Logger,
    ) -> Result<Self, StorageError> {
        let dir = dir.into();
        let options = validate_options(options)?;
        create_dir_durable(&*disk, &dir)?;
        let files = Arc::new(FileCache::new(disk));
        // `replay` holds the recovered state of each group, and `spares` lists files that can be
        // reused as segments. `end` is the position after the last record, and `chain` is the
        // initial value for the checksum of the next record.
        let Recovery { replay, mut segments, spares, mut end, mut chain } =
            recover(&files, &dir, &options, &log)?;
        let pool = Arc::new(Pool::new(files, dir.clone(), options, &segments, spares));
        if segments.is_empty() {
            let first = pool.take_next_segment(/* min_bytes */ 0)?;
            (end, chain) = (Position::new(1, DATA_START), first.checksum_seed);
            segments.push_back(first);
        }
        let last = Arc::clone(segments.back().expect("the log has at least one segment"));
        let tail = Tail::new(last, end.offset, chain);
        let mut names = BTreeMap::new();
        let mut groups = BTreeMap::new();
        let mut recovered_groups = BTreeMap::new();
        for (group_number, group) in replay.groups {
            recovered_groups.insert(group.name.clone(), (group_number, group.recovered()));
            names.insert(group_number, group.name);
            groups.insert(group_number, group.index);
        }
        let shared = Arc::new(Shared::new(groups, tail));
        pool.record_write_progress(end.offset, /* new_bytes */ 0);
        let writer_pool = Arc::clone(&pool);
        let writer_shared = Arc::clone(&shared);
        let writer = Writer::new(writer_pool, writer_shared, segments, names, end, log.clone());
        let writer = Arc::new(Mutex::new(writer));
        Ok(Self {
            writer,
            shared,
            pool,
            worker: None,
            dir,
            recovered_groups,
            open_group: None,
            log,
        })
    }

    /// Preallocates and recycles segment files on a worker thread of `env`, concurrently with
    /// writes.
    ///
    /// The thread exists only while there is work. If this method is not called, the work runs
    /// after each sync and delays the next one.
    pub fn preallocate_on(&mut self, env: Env) {
        self.worker = Some(FileWorker::new(env));
        self.schedule_file_work();
    }

    /// Returns whether `dir` contains a segment, even an empty one.
    pub(crate) fn exists(disk: &dyn Disk, dir: &Path) -> Result<bool, StorageError> {
        if !disk.exists(dir).context("stat", dir)? {
            return Ok(false);
        }
        let names = disk.list(dir).context("list", dir)?;
        Ok(names.iter().any(|name| name.to_str().and_then(Segment::parse_name).is_some()))
    }

    /// Returns whether the log is empty and starts at index 1.
    #[cfg(test)]
    pub(crate) fn is_new(&self) -> bool {
        let groups = &self.shared.lock().groups;
        groups.values().all(|index| index.is_empty() && index.first() == 1)
    }

    /// Releases compacted segments, and schedules the recycling and preallocation of files.
    fn run_maintenance(&self) {
        let result = self.writer.lock().run_maintenance();
        match result {
            Ok(()) => self.schedule_file_work(),
            Err(error) => self.failure_handler()(error),
        }
    }

    /// Starts the file worker if there is work, or runs a few steps inline if there is no worker.
    fn schedule_file_work(&self) {
        if !self.pool.has_work() {
            return;
        }
        if let Some(worker) = &self.worker {
            return worker.start(&self.pool, self.failure_handler());
        }
        for _ in 0..MAX_INLINE_STEPS {
            // `run_step` returns `false` if there is no work left, or if the disk is full.
            match self.pool.run_step() {
                Ok(true) => {}
                Ok(false) => return,
                Err(error) => return self.failure_handler()(error),
            }
        }
    }

    /// Returns a handler for background errors. It marks the log as failed, so that the next
    /// operation on the log returns the error.
    fn failure_handler(&self) -> impl FnOnce(StorageError) + Send + use<> {
        let shared = Arc::clone(&self.shared);
        let log = self.log.clone();
        let dir = self.dir.clone();
        move |error| {
            error!(log, "WAL maintenance failed"; "dir" => %dir.display(), "error" => %error);
            shared.lock().failure.get_or_insert(error);
        }
    }

    /// Enforces one group per directory and one writer per group.
    fn check_can_open(&self, group: &GroupId) -> Result<(), StorageError> {
        let dir = self.dir.display();
        let other_group = self.recovered_groups.keys().find(|name| *name != group.as_str());
        match (&self.open_group, other_group) {
            (Some(open_group), _) if open_group.name != *group => {
                Err(wrong_group_error(&self.dir, open_group.name.as_str(), group))
            }
            (Some(open_group), _) if open_group.in_use.strong_count() > 0 => Err(
                StorageError::Other(format!("the log of group {group} in {dir} is already open")),
            ),
            (None, Some(other_group)) => Err(wrong_group_error(&self.dir, other_group, group)),
            _ => Ok(()),
        }
    }

    /// Returns the group's number and a summary of its log, registering the group if it is new.
    fn load_group(&mut self, group: &GroupId) -> Result<(u32, Recovered), StorageError> {
        if let Some(OpenGroup { number, .. }) = self.open_group {
            // The group is being reopened, and its log may have changed since recovery. Persist the
            // log and scan it again.
            self.writer.lock().sync()?;
            let (first, last) = {
                let index = &self.shared.lock().groups[&number];
                (LogIndex(index.first()), LogIndex(index.next() - 1))
            };
            let recovered = Recovered::scan(&self.reader(group, number), first, last)?;
            return Ok((number, recovered));
        }
        if let Some(recovered) = self.recovered_groups.remove(group.as_str()) {
            return Ok(recovered);
        }
        self.writer.lock().register_group(FIRST_GROUP, group.as_str())?;
        Ok((FIRST_GROUP, Recovered::empty()))
    }

    fn reader(&self, group: &GroupId, number: u32) -> GroupReader {
        GroupReader { shared: Arc::clone(&self.shared), group: number, name: group.clone() }
    }
}

impl LogEngine for WalEngine {
    fn open(&mut self, group: &GroupId) -> Result<OpenedLog, StorageError> {
        self.check_can_open(group)?;
        let (number, recovered) = self.load_group(group)?;
        let in_use = Arc::new(());
        self.open_group =
            Some(OpenGroup { name: group.clone(), number, in_use: Arc::downgrade(&in_use) });
        let writer = Arc::clone(&self.writer);
        let storage = GroupWriter { writer, group: number, _in_use: in_use };
        let reader = Arc::new(self.reader(group, number));
        Ok(OpenedLog::new(Box::new(storage), reader, recovered))
    }

    fn sync(&mut self, done: SyncCallback) {
        let result = self.writer.lock().sync();
        let succeeded = result.is_ok();
        done.finish(result);
        if succeeded {
            self.run_maintenance();
        }
    }

    fn flush(&mut self) -> Result<(), StorageError> {
        self.writer.lock().flush()?;
        self.run_maintenance();
        Ok(())
    }

    fn check_files(&mut self) -> Result<(), StorageError> {
        self.writer.lock().check_files()
    }

    fn sync_count(&self) -> u64 {
        self.writer.lock().sync_count()
    }

    fn close(&mut self) -> Result<(), StorageError> {
        self.writer.lock().close()
    }
}

impl Drop for WalEngine {
    /// Stops the file worker, so that another engine can safely open the directory.
    fn drop(&mut self) {
        self.pool.close();
    }
}

impl LogStorage for GroupWriter {
    fn append(&mut self, entries: &[LogEntry]) -> Result<(), StorageError> {
        self.writer.lock().append(self.group, entries)
    }

    fn truncate_prefix(&mut self, first_kept: LogIndex) -> Result<(), StorageError> {
        self.writer.lock().apply_change(self.group, Change::TruncatePrefix(first_kept.0))
    }

    fn truncate_suffix(&mut self, last_kept: LogIndex) -> Result<(), StorageError> {
        self.writer.lock().apply_change(self.group, Change::TruncateSuffix(last_kept.0))
    }

    fn reset(&mut self, next: LogIndex) -> Result<(), StorageError> {
        self.writer.lock().apply_change(self.group, Change::Reset(next.0))
    }
}

fn wrong_group_error(dir: &Path, owner: &str, group_id: &GroupId) -> StorageError {
    StorageError::Other(format!(
        "{} holds the log of group {owner}; group {group_id} needs its own data directory",
        dir.display()
    ))
}

/// Checks that `segment_bytes` is in range, and rounds it down to a multiple of `DATA_START`,
/// which is one page.
pub(super) fn validate_options(mut options: WalOptions) -> Result<WalOptions, StorageError> {
    let bytes = options.segment_bytes;
    if !(Segment::MIN_BYTES..=MAX_SEGMENT_BYTES).contains(&bytes) {
        return Err(StorageError::Other(format!(
            "invalid segment size {bytes}: must be between {} and {MAX_SEGMENT_BYTES} bytes",
            Segment::MIN_BYTES
        )));
    }
    options.segment_bytes -= bytes % DATA_START;
    Ok(options)
}

/// Maximum number of calls of `Pool::run_step` after a sync when there is no file worker. The
/// number is small because these calls delay the next sync.
const MAX_INLINE_STEPS: usize = 4;
/// The number that identifies the directory's only group in WAL records.
const FIRST_GROUP: u32 = 1;
/// Maximum configurable segment size. Offsets are stored as `u32`, so the sum of this size and the
/// size of the largest record must fit into a `u32`.
const MAX_SEGMENT_BYTES: u64 = 1 << 31;
