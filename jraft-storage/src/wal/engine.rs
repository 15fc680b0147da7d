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
use super::end::{END, EndFile};
use super::file_cache::FileCache;
use super::format::{DATA_START, Position};
use super::listing::CORRUPT_SUFFIX;
use super::pool::Pool;
use super::reader::GroupReader;
use super::recover::{Recovery, recover};
use super::replay::Replay;
use super::segment::Segment;
use super::shared::{Shared, Tail};
use super::worker::{EndTimer, FileWorker};
use super::writer::{Change, Writer};
use crate::disk::{Context, Disk, create_dir_durable};

/// A [`LogEngine`] backed by a segmented write-ahead log in one directory.
///
/// It does not lock the directory or detect that the whole directory has been deleted; prefer
/// [`DataDirEngine`](crate::DataDirEngine), which does both.
///
/// If durable entries are corrupt or missing, the engine keeps the intact prefix of the log, sets
/// the damaged files aside as `*.corrupt`, and reports [`Recovered::data_loss`].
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
    end_file: Arc<EndFile>,
    /// If `None`, `END` is written only for a new segment, and when the log is opened or closed.
    end_timer: Option<Arc<EndTimer>>,
    dir: PathBuf,
    /// For each recovered group that has not been opened yet, by name: the number that identifies
    /// the group in WAL records, and a summary of its log. The name is empty if the only record
    /// that held it is corrupt.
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
    /// - [`StorageError::Corrupt`] if records with valid checksums contradict each other.
    /// - [`StorageError::Other`] if `options.segment_bytes` is out of range, if `dir` contains an
    ///   unknown file or a segment of another data directory, or if the log has an unsupported
    ///   format version.
    /// - [`StorageError::Io`] or [`StorageError::Full`] if a file operation fails.
    pub fn open(
        disk: Arc<dyn Disk>,
        dir: impl Into<PathBuf>,
        options: WalOptions,
        log: Logger,
    ) -> Result<Self, StorageError> {
        let dir = dir.into();
        let end_path = dir.join(END);
        Self::open_with(
            disk,
            (dir, end_path),
            options,
            /* snapshot_index */ LogIndex::ZERO,
            log,
        )
    }

    /// Like [`Self::open`], with the `END` file at `end_path`. Corruption of entries up to
    /// `snapshot_index` is not a data loss: the recovered log starts after them.
    pub(crate) fn open_with(
        disk: Arc<dyn Disk>,
        (dir, end_path): (PathBuf, PathBuf),
        options: WalOptions,
        snapshot_index: LogIndex,
        log: Logger,
    ) -> Result<Self, StorageError> {
        let options = validate_options(options)?;
        create_dir_durable(&*disk, &dir)?;
        let (end_file, end_state) =
            EndFile::open(Arc::clone(&disk), end_path, options.directory_id)?;
        let end_file = Arc::new(end_file);
        let files = Arc::new(FileCache::new(disk));
        let Recovery { kept, mut segments, spares } =
            recover(&files, (&dir, &options), (&end_file, end_state), snapshot_index.0, &log)?;
        let pool = Arc::new(Pool::new(files, dir.clone(), options, &segments, spares));
        // `end` is the position after the last record, and `chain` is the initial value for the
        // checksum of the next record.
        let (end, chain, replay) = if let Some(kept) = kept {
            (kept.end(), kept.chain, kept.replay)
        } else {
            segments.push_back(pool.take_next_segment(/* min_bytes */ 0)?);
            (Position::new(1, DATA_START), segments[0].checksum_seed, Replay::default())
        };
        end_file.advance(end);
        end_file.write_both_slots_unless_full()?;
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
        let end = (end, Arc::clone(&end_file));
        let writer = Writer::new(writer_pool, writer_shared, segments, names, end, log.clone());
        let writer = Arc::new(Mutex::new(writer));
        Ok(Self {
            writer,
            shared,
            pool,
            worker: None,
            end_file,
            end_timer: None,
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
    ///
    /// `env` also runs the timer that records the durable end of the log once a second. Without it,
    /// corruption of the last entries before a crash is mistaken for a torn write.
    pub fn preallocate_on(&mut self, env: Env) {
        let end_file = Arc::clone(&self.end_file);
        self.end_timer = Some(EndTimer::new(env.clone(), end_file, self.failure_handler()));
        self.worker = Some(FileWorker::new(env));
        self.schedule_file_work();
    }

    /// Returns whether `dir` contains a segment, even an empty one, or the files that a repair has
    /// set aside.
    pub(crate) fn exists(disk: &dyn Disk, dir: &Path) -> Result<bool, StorageError> {
        if !disk.exists(dir).context("stat", dir)? {
            return Ok(false);
        }
        let names = disk.list(dir).context("list", dir)?;
        let mut names = names.iter().filter_map(|name| name.to_str());
        Ok(names.any(|name| name.ends_with(CORRUPT_SUFFIX) || Segment::parse_name(name).is_some()))
    }

    /// Returns whether `dir` contains files that a repair has set aside.
    pub(crate) fn was_repaired(disk: &dyn Disk, dir: &Path) -> Result<bool, StorageError> {
        let names = disk.list(dir).context("list", dir)?;
        Ok(names.iter().any(|name| name.to_string_lossy().ends_with(CORRUPT_SUFFIX)))
    }

    /// Returns whether the log is empty and starts at index 1.
    #[cfg(test)]
    pub(crate) fn is_new(&self) -> bool {
        let groups = &self.shared.lock().groups;
        groups.values().all(|index| index.is_empty() && index.first() == 1)
    }

    /// Releases compacted segments, and schedules the background work.
    fn run_maintenance(&self) {
        let result = self.writer.lock().run_maintenance();
        if let Some(timer) = &self.end_timer {
            timer.start();
        }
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
    fn failure_handler(&self) -> impl Fn(StorageError) + Send + Sync + use<> {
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
        let other_group =
            self.recovered_groups.keys().find(|name| !name.is_empty() && *name != group.as_str());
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
        // `check_can_open` has ensured that a recovered group is this one.
        if let Some((number, recovered)) = self.recovered_groups.values().next().cloned() {
            self.writer.lock().resume_group(number, group.as_str(), recovered.first.0)?;
            self.recovered_groups.clear();
            return Ok((number, recovered));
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
        let (number, mut recovered) = self.load_group(group)?;
        recovered.data_loss = self.end_file.data_loss();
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
    /// Stops the background work, so that another engine can safely open the directory.
    fn drop(&mut self) {
        self.end_file.close();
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

    fn clear_data_loss(&mut self) -> Result<(), StorageError> {
        self.writer.lock().clear_data_loss()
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
