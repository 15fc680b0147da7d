//! An open log: connects recovery, the writer and the background work, and opens groups.

use std::collections::VecDeque;
use std::path::Path;
use std::sync::{Arc, Weak};

use bytes::Bytes;
use jraft_spi::env::Env;
use jraft_spi::storage::{
    LogReader, LogStorage, LogUsage, OpenedLog, RaftMetaStorage, ReadLimit, Recovered,
    StorageError, SyncCallback,
};
use jraft_spi::{ConfigurationEntry, GroupId, LogEntry, LogIndex, Term};
use parking_lot::Mutex;
use slog::{Logger, error};

use super::WalOptions;
use super::end::{END, EndFile, EndRecord};
use super::file_cache::FileCache;
use super::format::{DATA_START, Position};
use super::groups::Groups;
use super::listing::{Listing, Source};
use super::maintenance::Maintenance;
use super::names::{GROUPS, Names, NamesFile};
use super::pool::Pool;
use super::reader::GroupReader;
use super::record::{Header, Kind};
use super::recover::{Recovery, recover};
use super::replay::Replay;
use super::segment::Segment;
use super::shared::{Priority, Shared, State, Tail};
use super::worker::{EndTimer, FileWorker};
use super::writer::{Writer, ignore_full};
use crate::disk::{Context, Disk, create_dir_durable};
use crate::snapshot::SnapshotDirs;

/// The write-ahead log of a data directory.
///
/// An operation that returns [`StorageError::Full`] can be retried. After a failed fsync of the
/// active segment, or a write to it that fails for another reason, every later operation fails.
pub(crate) struct Wal {
    disk: Arc<dyn Disk>,
    writer: Arc<Mutex<Writer>>,
    /// Locked after `writer`, if both are needed.
    maintenance: Mutex<Maintenance>,
    shared: Arc<Shared>,
    pool: Arc<Pool>,
    /// Preallocates and recycles segment files. If `None`, the thread that calls `sync` does that
    /// work, after reporting the result of the sync.
    worker: Option<FileWorker>,
    end_file: Arc<EndFile>,
    /// If `None`, `END` is written only for a new segment, and when the log is opened or closed.
    end_timer: Option<Arc<EndTimer>>,
    log: Logger,
}

/// The writer of an open group.
struct GroupWriter {
    writer: Arc<Mutex<Writer>>,
    shared: Arc<Shared>,
    group: u32,
}

/// The reader of an open group.
struct PersistingReader {
    reader: GroupReader,
    writer: Weak<Mutex<Writer>>,
}

/// Removes the snapshots of removed groups, and marks the groups that may have lost data.
fn reconcile(
    groups: &mut Groups,
    snapshots: &SnapshotDirs,
    data_loss: Option<&str>,
    log: &Logger,
) -> Result<(), StorageError> {
    let name_of = |number| groups.by_number.get(&number).map(|group| &group.state.name);
    // After a loss, a group may be unknown although it was never removed.
    let removed_below = if data_loss.is_some() { 0 } else { groups.next_number };
    snapshots.remove_unknown(name_of, removed_below, log)?;
    if let Some(reason) = data_loss {
        groups.mark_all_lost(reason);
    }
    groups.verify_all_if_any_is_suspect();
    Ok(())
}

impl Wal {
    /// Creates a log without groups in the data directory `dir`. Removes the files of an earlier,
    /// interrupted call.
    pub(crate) fn create(
        disk: &Arc<dyn Disk>,
        dir: &Path,
        directory_id: u64,
        options: &WalOptions,
        log: &Logger,
    ) -> Result<(), StorageError> {
        let log_dir = dir.join(LOG);
        create_dir_durable(&**disk, &log_dir)?;
        let files = Arc::new(FileCache::new(Arc::clone(disk)));
        let options = validate_options(options.clone())?;
        // The new files replace those of an earlier call, which have the same names.
        let pool = Pool::new(
            files,
            log_dir,
            directory_id,
            options,
            &VecDeque::new(),
            Vec::new(),
            log.clone(),
        );
        let segment = pool.take_next_segment(/* min_bytes */ 0)?;
        let mut tail = Tail::new(Arc::clone(&segment), DATA_START, segment.checksum_seed);
        for (header, body) in Groups::new().checkpoint(/* previous_segment */ 0) {
            tail.push(&header, &body);
        }
        let batch = tail.seal(Position::default()).expect("a record is pending");
        let file = segment.file()?;
        file.write_at(batch.offset, &batch.bytes).context_or_disk_full("write", &segment.path)?;
        file.sync_data().context_or_disk_full("fsync", &segment.path)?;

        let durable = Position::new(segment.sequence(), batch.end());
        NamesFile::new(Arc::clone(disk), dir, directory_id).write(&Names::new())?;
        let (end_file, _) =
            EndFile::open(Arc::clone(disk), dir.join(END), directory_id, log.clone())?;
        end_file.store(EndRecord { durable, data_loss: None })
    }

    /// Returns whether the data directory `dir` contains `GROUPS` or a segment, even an empty one.
    pub(crate) fn exists(disk: &dyn Disk, dir: &Path) -> Result<bool, StorageError> {
        if disk.exists(&dir.join(GROUPS)).context("stat", dir)? {
            return Ok(true);
        }
        let dir = dir.join(LOG);
        if !disk.exists(&dir).context("stat", &dir)? {
            return Ok(false);
        }
        let names = disk.list(&dir).context("list", &dir)?;
        Ok(names.iter().any(|name| name.to_string_lossy().contains(".wal")))
    }

    /// Returns the size of the smallest segment in the data directory `dir`, which is normally the
    /// configured size. Returns `None` if no segment can be read.
    pub(crate) fn stored_segment_bytes(
        disk: &Arc<dyn Disk>,
        dir: &Path,
        directory_id: u64,
    ) -> Option<u64> {
        let dir = dir.join(LOG);
        let files = Arc::new(FileCache::new(Arc::clone(disk)));
        (disk.list(&dir).ok()?.iter())
            .filter_map(|name| Segment::parse_name(name.to_str()?))
            .filter_map(|sequence| Segment::open(&files, &dir, sequence, directory_id).ok()?.ok())
            .map(|segment| segment.header.file_size.min(MAX_SEGMENT_BYTES))
            .min()
    }

    /// Opens the log in the data directory `dir`, and runs crash recovery. When this returns, the
    /// recovered state is durable. The caller must have locked the directory.
    pub(crate) fn open(
        disk: Arc<dyn Disk>,
        dir: &Path,
        directory_id: u64,
        options: WalOptions,
        log: Logger,
    ) -> Result<Self, StorageError> {
        let options = validate_options(options)?;
        let open = |source| {
            Self::open_from(
                source,
                Arc::clone(&disk),
                dir,
                directory_id,
                options.clone(),
                log.clone(),
            )
        };
        match open(Source::PageCache) {
            // On a copy-on-write file system, writing the end of the log again needs free space.
            Err(error) if error.is_full() => open(Source::Disk),
            result => result,
        }
    }

    fn open_from(
        source: Source,
        disk: Arc<dyn Disk>,
        dir: &Path,
        directory_id: u64,
        options: WalOptions,
        log: Logger,
    ) -> Result<Self, StorageError> {
        let log_dir = dir.join(LOG);
        // `END` is outside of `log/`, so that it also reveals an old copy of that directory.
        let (end_file, end_state) =
            EndFile::open(Arc::clone(&disk), dir.join(END), directory_id, log.clone())?;
        let end_file = Arc::new(end_file);
        let names_file = NamesFile::new(Arc::clone(&disk), dir, directory_id);
        let names = names_file.read()?;
        let files = Arc::new(FileCache::new(Arc::clone(&disk)));
        let mut listing = Listing::read(&files, &log_dir, directory_id, &options)?;
        if source == Source::Disk {
            listing.discard_cache()?;
        }
        let Recovery { replay, segments, spares, torn_tail, data_loss } =
            recover(&files, listing, &options, &end_file, end_state, names.as_ref(), &log)?;
        let end = replay.end();
        end_file.advance(end);
        end_file.try_write_both_slots();

        let Replay { mut groups, listed_segments, segment, chain, salvaged_removals, .. } = replay;
        let snapshots = SnapshotDirs::new(Arc::clone(&disk), dir);
        reconcile(&mut groups, &snapshots, data_loss.as_deref(), &log)?;
        groups.have_names_changed = names != Some(groups.names());

        let path = log_dir.clone();
        let pool = Pool::new(files, path, directory_id, options, &segments, spares, log.clone());
        let pool = Arc::new(pool);
        pool.record_write_progress(end.offset, /* new_bytes */ 0, &groups);
        let segments = segments.into_iter().map(|segment| (segment.sequence(), segment)).collect();
        let tail = Tail::new(segment, end.offset, chain);
        let state = State { groups, segments, tail, failure: None };
        let shared = Arc::new(Shared::new(log_dir, state));
        let mut writer = Writer::new(
            Arc::clone(&pool),
            Arc::clone(&shared),
            listed_segments,
            end,
            Arc::clone(&end_file),
            names_file,
            log.clone(),
        );
        writer.erase_before_next_write(torn_tail);
        if data_loss.is_some() {
            writer.sync_with_changed_groups()?;
            for number in salvaged_removals {
                writer.remove_group(number)?;
            }
            writer.sync()?;
            writer.clear_data_loss_in_end_file()?;
        }
        Ok(Self {
            disk,
            writer: Arc::new(Mutex::new(writer)),
            maintenance: Mutex::new(Maintenance::new(Arc::clone(&shared), snapshots, log.clone())),
            shared,
            pool,
            worker: None,
            end_file,
            end_timer: None,
            log,
        })
    }

    /// Manages segment files on a worker thread of `env`, and updates `END` once a second.
    pub(crate) fn preallocate_on(&mut self, env: Env) {
        let end_file = Arc::clone(&self.end_file);
        self.end_timer = Some(EndTimer::new(env.clone(), end_file));
        self.worker = Some(FileWorker::new(env));
        self.schedule_file_work();
    }

    /// Returns the number of `group`, if it exists.
    pub(crate) fn group_number(&self, group: &GroupId) -> Option<u32> {
        self.shared.lock().groups.numbers.get(group).copied()
    }

    pub(crate) fn groups(&self) -> Vec<GroupId> {
        self.shared.lock().groups.numbers.keys().cloned().collect()
    }

    /// Returns the Raft metadata of the groups that have saved any.
    pub(crate) fn stored_meta(&self) -> Vec<Bytes> {
        let state = self.shared.lock();
        let stored = state.groups.by_number.values().map(|group| &group.state.meta);
        stored.filter(|meta| !meta.is_empty()).cloned().collect()
    }

    /// Opens or creates a group, and repairs its log if it may be corrupt. A new group gets the
    /// Raft metadata `initial_meta`, which is empty for none.
    pub(crate) fn open_group(
        &self,
        name: &GroupId,
        initial_meta: &[u8],
    ) -> Result<OpenedLog, StorageError> {
        let writer = &mut *self.writer.lock();
        let stored = self.closed_group(name)?;
        let group = match stored {
            Some(number) => number,
            None => writer.create_group(name, self.disk.unique_id().max(1), initial_meta)?,
        };
        let reader = GroupReader { shared: Arc::clone(&self.shared), group, name: name.clone() };
        // This marks the group as suspect if a configuration entry is corrupt.
        let mut recovered = summarize(&reader);
        let may_be_corrupt = {
            let group = &self.shared.lock().groups.by_number[&group];
            group.is_suspect() || group.needs_verification
        };
        if may_be_corrupt {
            self.maintenance.lock().repair(writer, &reader)?;
            recovered = summarize(&reader);
        }

        let reader = PersistingReader { reader, writer: Arc::downgrade(&self.writer) };
        let storage = Box::new(GroupWriter {
            writer: Arc::clone(&self.writer),
            shared: Arc::clone(&self.shared),
            group,
        });
        let mut opened = OpenedLog::new(storage, Arc::new(reader), recovered?);
        let is_intact = !may_be_corrupt && opened.recovered.data_loss.is_none();
        if let Some(group) = self.shared.lock().groups.by_number.get_mut(&group) {
            opened.is_durable = stored.is_some() && is_intact && !group.was_opened;
            group.was_opened = true;
            group.is_open = true;
            group.needs_verification = false;
        }
        Ok(opened)
    }

    /// Removes a group, and returns the number that it had.
    pub(crate) fn remove_group(&self, name: &GroupId) -> Result<Option<u32>, StorageError> {
        let mut writer = self.writer.lock();
        let Some(number) = self.closed_group(name)? else { return Ok(None) };
        writer.remove_group(number)?;
        Ok(Some(number))
    }

    /// Returns the number of the group `name`, if it exists. Fails if the group is open.
    pub(crate) fn closed_group(&self, name: &GroupId) -> Result<Option<u32>, StorageError> {
        let state = self.shared.lock();
        state.check_not_failed()?;
        let number = state.groups.numbers.get(name).copied();
        if number.is_some_and(|number| state.groups.by_number[&number].is_open) {
            let dir = self.shared.dir.display();
            return Err(StorageError::Other(format!(
                "the log of group {name} in {dir} is already open"
            )));
        }
        Ok(number)
    }

    /// Makes all earlier writes durable, without any further work.
    pub(crate) fn sync_now(&self) -> Result<(), StorageError> {
        self.writer.lock().sync()
    }

    pub(crate) fn sync(&self, done: SyncCallback) {
        let result = self.sync_now();
        let succeeded = result.is_ok();
        done.finish(result);
        if succeeded {
            self.run_after_write();
        }
    }

    pub(crate) fn flush(&self) -> Result<(), StorageError> {
        self.writer.lock().flush()?;
        self.run_after_write();
        Ok(())
    }

    /// Copies entries forward and scrubs, for one second's worth of each. Then persists whatever no
    /// group is waiting for, such as copies and compactions.
    pub(crate) fn maintain(&self) -> Result<Vec<(GroupId, LogIndex)>, StorageError> {
        self.shared.lock().check_not_failed()?;
        self.pool.tick();
        let mut writer = self.writer.lock();
        self.maintenance.lock().scrub();
        self.maintenance.lock().copy_periodically(&mut writer)?;
        let state = self.shared.lock();
        let has_records = state.tail.pending_bytes() > 0
            || state.groups.live.has_emptied_segment
            || state.groups.have_names_changed
            || !state.groups.changed.is_empty();
        drop(state);
        if has_records || writer.has_rejected_batch() {
            ignore_full(writer.sync_with_changed_groups())?;
        }
        writer.check_space(/* retry */ true)?;
        drop(writer);
        self.run_after_write();
        Ok(self.shared.lock().groups.take_corrupt_entries())
    }

    pub(crate) fn usage(&self) -> LogUsage {
        let mut usage = LogUsage::default();
        usage.disk_bytes = self.pool.disk_bytes();
        usage.max_live_bytes = self.pool.max_live_bytes();
        usage.is_low_on_space = self.writer.lock().is_low_on_space();
        let groups = &self.shared.lock().groups;
        usage.groups = groups.by_number.len();
        usage.live_bytes = groups.live.total;
        usage
    }

    /// Fails if the file of a segment in use has been deleted.
    pub(crate) fn check_files(&self) -> Result<(), StorageError> {
        // Without this lock, a segment could be released and retired before it is checked.
        let _writer = self.writer.lock();
        let segments: Vec<_> = self.shared.lock().segments.values().cloned().collect();
        for segment in &segments {
            segment.check_exists()?;
        }
        Ok(())
    }

    pub(crate) fn sync_count(&self) -> u64 {
        self.writer.lock().sync_count()
    }

    pub(crate) fn close(&self) -> Result<(), StorageError> {
        self.writer.lock().close()
    }

    /// Releases segments, copies entries forward, and schedules the background work.
    fn run_after_write(&self) {
        let mut writer = self.writer.lock();
        let result = (writer.run_maintenance())
            .and_then(|bytes| self.maintenance.lock().copy_after_write(&mut writer, bytes));
        drop(writer);
        if let Some(timer) = &self.end_timer {
            timer.start();
        }
        match result {
            Ok(()) => self.schedule_file_work(),
            // The writer has recorded the failure, so the next operation returns it.
            Err(error) => error!(self.log, "WAL maintenance failed";
                "dir" => %self.shared.dir.display(), "error" => %error),
        }
    }

    /// Starts the file worker if there is work, or runs a few steps inline if there is no worker.
    fn schedule_file_work(&self) {
        if !self.pool.has_work() {
            return;
        }
        if let Some(worker) = &self.worker {
            worker.start(&self.pool);
            return;
        }
        for _ in 0..MAX_INLINE_STEPS {
            if !self.pool.run_step() {
                return;
            }
        }
    }
}

impl Drop for Wal {
    /// Stops the background work, so that another engine can safely open the directory.
    fn drop(&mut self) {
        self.end_file.close();
        self.pool.close();
    }
}

/// Returns the summary of a group's log. Reads only the entries that hold a configuration.
fn summarize(reader: &GroupReader) -> Result<Recovered, StorageError> {
    let mut recovered = Recovered::empty();
    let configuration_indexes = {
        let group = &reader.shared.lock().groups.by_number[&reader.group];
        let index = &group.index;
        recovered.first = LogIndex(index.range().start);
        recovered.last = LogIndex(index.range().end - 1);
        recovered.terms =
            index.terms().iter().map(|start| (LogIndex(start.index), Term(start.term))).collect();
        recovered.bytes = index.bytes();
        recovered.incarnation = group.state.incarnation;
        recovered.data_loss.clone_from(&group.state.data_loss);
        index.configurations().to_vec()
    };
    let mut entries = Vec::new();
    for index in configuration_indexes {
        reader.read(LogIndex(index), ReadLimit { entries: 1, bytes: 0 }, &mut entries)?;
    }
    recovered.configurations = entries.iter().filter_map(ConfigurationEntry::from_entry).collect();
    Ok(recovered)
}

impl LogReader for PersistingReader {
    /// Persists that the group is suspect before it reports corruption. The caller may exit at
    /// once, and relies on the next start to repair the group.
    fn read(
        &self,
        from: LogIndex,
        limit: ReadLimit,
        out: &mut Vec<LogEntry>,
    ) -> Result<(), StorageError> {
        let result = self.reader.read(from, limit, out);
        if matches!(result, Err(StorageError::Corrupt { .. }))
            && let Some(writer) = self.writer.upgrade()
        {
            // If the log has failed, its next operation reports that.
            drop(writer.lock().sync_with_changed_groups());
        }
        result
    }
}

impl RaftMetaStorage for GroupWriter {
    fn load_meta(&self) -> Result<Option<Bytes>, StorageError> {
        let state = self.shared.lock();
        let meta = state.groups.by_number.get(&self.group).map(|group| group.state.meta.clone());
        Ok(meta.filter(|meta| !meta.is_empty()))
    }

    fn save_meta(&mut self, meta: &[u8]) -> Result<(), StorageError> {
        if !(1..=MAX_META_BYTES).contains(&meta.len()) {
            return Err(StorageError::Other(format!(
                "invalid size of Raft metadata: expected 1 to {MAX_META_BYTES} bytes, got {}",
                meta.len()
            )));
        }
        let header = Header::new(Kind::Meta, self.group, 0);
        self.writer.lock().write_control(&header, meta, Priority::Normal)
    }
}

impl LogStorage for GroupWriter {
    fn append(&mut self, entries: &[LogEntry]) -> Result<(), StorageError> {
        self.writer.lock().append(self.group, entries)
    }

    fn truncate_prefix(&mut self, first_kept: LogIndex) -> Result<(), StorageError> {
        self.writer.lock().truncate(self.group, Kind::TruncatePrefix, first_kept.0)
    }

    fn truncate_suffix(&mut self, last_kept: LogIndex) -> Result<(), StorageError> {
        self.writer.lock().truncate(self.group, Kind::TruncateSuffix, last_kept.0)
    }

    fn reset(&mut self, next: LogIndex) -> Result<(), StorageError> {
        self.writer.lock().truncate(self.group, Kind::Reset, next.0)
    }

    fn clear_data_loss(&mut self) -> Result<(), StorageError> {
        self.writer.lock().update_group(self.group, |state| state.data_loss = None)
    }
}

impl Drop for GroupWriter {
    fn drop(&mut self) {
        if let Some(group) = self.shared.lock().groups.by_number.get_mut(&self.group) {
            group.is_open = false;
        }
    }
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
/// Maximum configurable segment size. Offsets are stored as `u32`, so the sum of this size and the
/// size of the largest record must fit into a `u32`.
const MAX_SEGMENT_BYTES: u64 = 1 << 31;
/// The subdirectory of a data directory that holds the segments.
const LOG: &str = "log";
/// Maximum size of a group's Raft metadata. Far larger than any valid message.
const MAX_META_BYTES: usize = 64 << 10;
