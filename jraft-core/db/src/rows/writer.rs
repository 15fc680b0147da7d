//! The thread that writes the buffer to the file, and returns unused space to the file system.

use std::path::{Path, PathBuf};
use std::sync::atomic::Ordering;
use std::sync::{Arc, Weak};
use std::thread::{self, JoinHandle};
use std::time::{Duration, Instant};
use std::{fs, io, mem};

use jraft_core::internal::platform;
use jraft_core::store::{DiskSpace, Location};

use super::backend::FileAccess;
use super::bad_page::unless_corrupt;
use super::buffer::Buffer;
use super::commit::Commit;
use super::database::Database;
use super::displaced::write_around_bad_pages;
use super::file::{RowFile, all_keys, open_or_create};
use super::file_view::{FileView, MAX_BATCH_ROWS};
use super::view::successor;
use crate::files::{DirLock, remove_if_exists};

/// Is appended to the name of a file that is not complete yet.
pub(super) const NEW_EXTENSION: &str = "new";

const FLUSH_INTERVAL: Duration = Duration::from_secs(5);
/// How often the thread checks the free space while it is idle.
const IDLE_INTERVAL: Duration = Duration::from_millis(250);
/// The free space that one buffered row requires. Each may cause a page of 4 KiB to be copied, and
/// the old pages are reused only two flushes later.
const SPACE_PER_ROW: u64 = 32 << 10;
const MIN_FLUSH_ROWS: u64 = 256;
/// A copy of the file proceeds in steps of this size, between which the buffer is flushed.
const COPY_STEP_BYTES: usize = 16 << 20;
/// How long new reads are delayed so that the running ones can end before a compaction.
const MAX_WAIT_FOR_VIEWS: Duration = Duration::from_millis(200);
/// How long the disk must be low on space before a compaction in place starts. By then, the log has
/// released its space, and a leader has handed over if another member has more.
const MIN_LOW_SPACE_TIME: Duration = Duration::from_secs(3);
/// The free space below which no compaction in place starts.
const MIN_COMPACTION_SPACE_BYTES: u64 = 1 << 20;
/// The space that a read may hold in a small database.
const READ_SPACE_BYTES: u64 = 32 << 20;
/// The space that a read may hold on a full disk.
const MIN_READ_SPACE_BYTES: u64 = 1 << 20;

/// What the writers of a directory have in common.
#[derive(Clone, Debug)]
pub(super) struct Settings {
    pub(super) lock: Arc<DirLock>,
    pub(super) location: Location,
    pub(super) cache_bytes: u64,
}

/// Owns the thread. Dropping it flushes the buffer, and ends the thread.
#[derive(Debug)]
pub(super) struct WriterThread {
    database: Arc<Database>,
    thread: Option<JoinHandle<()>>,
}

impl WriterThread {
    /// Opens the file at `path` for `database`. Returns `None` if it is too corrupt to write.
    pub(super) fn start(
        path: &Path,
        database: &Arc<Database>,
        settings: &Settings,
    ) -> io::Result<Option<Self>> {
        let file = open_or_create(path)?;
        let access = &database.access;
        let Settings { cache_bytes, .. } = settings;
        // The header is read first, because redb would take an empty file for a new one.
        let opened = access
            .read_header(&file)
            .and_then(|_| RowFile::open(Arc::clone(&file), *cache_bytes, Arc::clone(access)))
            .and_then(|file| Writer::new(file, path, database, settings));
        let Some(mut writer) = unless_corrupt(opened)? else {
            let opened =
                Commit::last(&file, access).and_then(|last| FileView::open(last, *cache_bytes));
            let (view, sizes) = unless_corrupt(opened)?.unzip();
            *database.group_sizes.lock() = sizes.unwrap_or_default();
            database.set_read_only(view);
            return Ok(None);
        };

        database.access.is_running.store(true, Ordering::Relaxed);
        let thread = thread::Builder::new().name("jraft-rows".to_owned()).spawn(move || {
            // The groups receive the error from their next call.
            drop(Arc::clone(&writer.database).fail_on_error(|| writer.run()));
        })?;
        Ok(Some(Self { database: Arc::clone(database), thread: Some(thread) }))
    }
}

/// Creates a file without rows. The caller must sync its directory.
pub(super) fn create_file(path: &Path) -> io::Result<()> {
    let new_path = path.with_added_extension(NEW_EXTENSION);
    remove_if_exists(&new_path)?;
    let access = FileAccess::new(new_path.clone());
    let file = RowFile::open(open_or_create(&new_path)?, 0, Arc::clone(&access));
    match file.and_then(|mut file| file.write(&[])) {
        Ok(()) => fs::rename(new_path, path),
        Err(_) if access.is_disk_full() => Err(io::ErrorKind::StorageFull.into()),
        Err(error) => Err(error),
    }
}

impl Drop for WriterThread {
    fn drop(&mut self) {
        let state = self.database.state.lock();
        self.database.access.is_running.store(false, Ordering::Relaxed);
        drop(state);
        self.database.work.notify_one();
        if let Some(thread) = self.thread.take() {
            drop(thread.join());
        }
    }
}

struct Writer {
    database: Arc<Database>,
    file: RowFile,
    path: PathBuf,
    settings: Settings,
    flushed_at: Instant,
    no_shrink_before: Instant,
    low_on_space_since: Option<Instant>,
    /// The views of earlier flushes that may still be open, oldest first.
    old_views: Vec<OldView>,
}

/// A view of the file that keeps the pages which later flushes replace from being reused.
struct OldView {
    view: Weak<FileView>,
    /// The value of `FileAccess::written_bytes` when the next view was published.
    written_bytes: u64,
}

impl Writer {
    fn new(
        file: RowFile,
        path: &Path,
        database: &Arc<Database>,
        settings: &Settings,
    ) -> io::Result<Self> {
        let now = Instant::now();
        let mut writer = Self {
            database: Arc::clone(database),
            file,
            path: path.to_owned(),
            settings: settings.clone(),
            flushed_at: now,
            no_shrink_before: now,
            low_on_space_since: None,
            old_views: Vec::new(),
        };
        writer.publish()?;
        Ok(writer)
    }

    /// Flushes until the database is closed, or until corruption prevents all writes.
    fn run(&mut self) -> io::Result<()> {
        if unless_corrupt(self.flush_until_closed())?.is_some() {
            return Ok(());
        }
        // A compaction may have removed the last view. The buffers are valid on top of either one.
        let commit = self.file.last_commit();
        let opened = commit.and_then(|commit| FileView::open(commit, self.settings.cache_bytes));
        self.database.set_read_only(unless_corrupt(opened)?.map(|(view, _)| view));
        Ok(())
    }

    fn flush_until_closed(&mut self) -> io::Result<()> {
        loop {
            let is_closing = self.is_closing();
            self.flush_if_due()?;
            self.interrupt_oversized_reads()?;
            self.shrink_if_due()?;
            if is_closing {
                return Ok(());
            }
            let mut state = self.database.state.lock();
            if !state.is_flush_due() && !self.is_closing() {
                self.database.work.wait_for(&mut state, IDLE_INTERVAL);
            }
        }
    }

    fn is_closing(&self) -> bool {
        !self.database.access.is_running.load(Ordering::Relaxed)
    }

    fn disk_space(&self) -> io::Result<DiskSpace> {
        self.database.access.retry(|| self.settings.location.disk_space())
    }

    /// Returns the changes that were written.
    fn flush_if_due(&mut self) -> io::Result<Vec<Buffer>> {
        let flush_rows = (self.disk_space()?.free_bytes / SPACE_PER_ROW).max(MIN_FLUSH_ROWS);
        let is_time = self.flushed_at.elapsed() >= FLUSH_INTERVAL || self.is_closing();
        let mut state = self.database.state.lock();
        state.flush_rows = u32::try_from(flush_rows).unwrap_or(u32::MAX) as usize;
        self.database.progress.notify_all();
        if state.commits == state.durable_commits || !(is_time || state.is_flush_due()) {
            return Ok(Vec::new());
        }

        let changes = self.database.start_flush(&mut state);
        let commits = state.commits;
        drop(state);

        self.write(&changes)?;
        self.database.state.lock().durable_commits = commits;
        self.flushed_at = Instant::now();
        self.publish()?;
        Ok(changes)
    }

    /// Writes to the file, and tracks its spare space. A long export or one large flush would
    /// otherwise leave the disk low on space for good.
    fn write(&mut self, changes: &[Buffer]) -> io::Result<()> {
        let old_peak_bytes = self.file.peak_bytes;
        let old_file_bytes = self.file_bytes()?;
        write_around_bad_pages(&mut self.file, changes)?;

        // New rows take up to twice their size, because their pages may be half empty.
        let new_row_bytes = 2 * (self.file.peak_bytes - old_peak_bytes);
        let spare_bytes = self.file.spare_bytes + self.file_bytes()?;
        self.file.spare_bytes = spare_bytes.saturating_sub(old_file_bytes + new_row_bytes);
        Ok(())
    }

    /// Estimates the space that old views keep from being reused.
    fn held_bytes(&mut self) -> u64 {
        self.old_views.retain(|old| old.view.strong_count() > 0);
        let written_bytes = self.database.access.written_bytes.load(Ordering::Relaxed);
        self.old_views.first().map_or(0, |oldest| written_bytes - oldest.written_bytes)
    }

    fn file_bytes(&self) -> io::Result<u64> {
        Ok(platform::allocated_bytes(&self.database.access.retry(|| self.path.metadata())?))
    }

    /// Shows the current contents of the file to new views.
    fn publish(&mut self) -> io::Result<()> {
        self.database.group_sizes.lock().clone_from(&self.file.group_sizes);
        let view = self.file.view()?;
        let mut state = self.database.state.lock();
        // These two are dropped after the lock is released, because that can take long.
        let _old_buffers = mem::take(&mut state.flushing);
        let old_view = state.file.replace(view);
        state.cancel_delays();
        drop(state);
        self.database.progress.notify_all();

        let written_bytes = self.database.access.written_bytes.load(Ordering::Relaxed);
        self.old_views
            .extend(old_view.map(|view| OldView { view: Arc::downgrade(&view), written_bytes }));
        Ok(())
    }

    fn interrupt_oversized_reads(&self) -> io::Result<()> {
        let space = self.disk_space()?;
        let room = space.free_bytes.saturating_sub(space.min_free_bytes);
        let max_bytes =
            self.file.live_bytes.max(READ_SPACE_BYTES).min(room.max(MIN_READ_SPACE_BYTES));
        let written_bytes = self.database.access.written_bytes.load(Ordering::Relaxed);
        let oversized = self.database.reads.lock().take_oversized(written_bytes, max_bytes);
        for control in oversized {
            control.release_file();
        }
        Ok(())
    }

    fn shrink_if_due(&mut self) -> io::Result<()> {
        // A copy and a compaction need all pages.
        if self.database.access.is_corrupt() {
            return Ok(());
        }
        let RowFile { live_bytes, peak_bytes, spare_bytes, .. } = self.file;
        let deleted_bytes = peak_bytes - live_bytes;
        let unused_bytes = deleted_bytes + spare_bytes;
        let held_bytes = self.held_bytes();
        self.settings.location.set_reusable_bytes(unused_bytes.saturating_sub(held_bytes));
        let started_at = Instant::now();
        let space = self.disk_space()?;
        let low_since = self.low_on_space_since.unwrap_or(started_at);
        self.low_on_space_since = space.is_low.then_some(low_since);
        // An old view keeps a replaced file on the disk, and prevents a compaction in place.
        if held_bytes > 0 {
            return Ok(());
        }

        let file_bytes = self.file_bytes()?;
        // Spare space grows again after a copy, so it is released only if that is necessary.
        let has_enough_to_release = if space.is_low {
            unused_bytes >= (peak_bytes / 128).max(1 << 20)
        } else {
            deleted_bytes >= (peak_bytes / 8).max(16 << 20)
        };
        let max_file_bytes =
            if space.is_low { 3 * live_bytes + (16 << 20) } else { 6 * live_bytes + (128 << 20) };
        // The file also grows without deletions while an old view exists.
        let is_oversized = file_bytes > max_file_bytes;
        let is_due = is_oversized || has_enough_to_release;
        if !is_due || started_at < self.no_shrink_before {
            return Ok(());
        }

        // A compaction in place blocks the reads.
        let is_worth_blocking = space.is_low
            && started_at - low_since >= MIN_LOW_SPACE_TIME
            && (is_oversized || unused_bytes >= space.free_bytes)
            && space.free_bytes >= MIN_COMPACTION_SPACE_BYTES;
        let has_room_for_copy = space.free_bytes > space.min_free_bytes + 2 * live_bytes;
        if has_room_for_copy && platform::CAN_REPLACE_OPEN_FILE {
            self.replace_with_copy(file_bytes)?;
        } else if (has_room_for_copy || is_worth_blocking) && !self.is_closing() {
            self.compact_in_place(space.free_bytes)?;
        }
        self.no_shrink_before = Instant::now() + 4 * started_at.elapsed();
        Ok(())
    }

    fn compact_in_place(&mut self, free_bytes: u64) -> io::Result<()> {
        // The rest is for the log meanwhile.
        let Some(compaction) = self.file.plan_compaction(free_bytes / 4 * 3)? else {
            return self.publish();
        };
        let view = self.database.state.lock().file.take();
        drop(view);
        let deadline = Instant::now() + MAX_WAIT_FOR_VIEWS;
        while !self.file.try_compact(compaction)? && Instant::now() < deadline {
            thread::sleep(Duration::from_millis(1));
        }
        self.publish()
    }

    /// Replaces the file, whose size is `file_bytes`, unless the copy fails.
    fn replace_with_copy(&mut self, file_bytes: u64) -> io::Result<()> {
        let access = Arc::clone(&self.database.access);
        let new_path = self.path.with_added_extension(NEW_EXTENSION);
        // The descriptor is kept, because the process may have none left after the rename.
        let Ok(new_file) = open_or_create(&new_path) else { return Ok(()) };
        let copy = RowFile::open(Arc::clone(&new_file), COPY_STEP_BYTES as u64, Arc::default());
        let is_copied = copy.map_or(Ok(false), |copy| self.copy_to(copy));
        if !matches!(is_copied, Ok(true)) {
            let removal = access.retry(|| remove_if_exists(&new_path));
            return is_copied.and(removal);
        }

        access.retry(|| fs::rename(&new_path, &self.path))?;
        self.settings.lock.sync()?;
        self.file = RowFile::open(new_file, self.settings.cache_bytes, Arc::clone(&access))?;
        self.publish()?;
        // The older views hold all of the previous file.
        access.written_bytes.fetch_add(file_bytes, Ordering::Relaxed);
        Ok(())
    }

    /// Copies the rows in key order, and writes the changes of the meantime to both files. Returns
    /// `false` if it gives up. An error of the copy is no failure of the database.
    fn copy_to(&mut self, mut copy: RowFile) -> io::Result<bool> {
        let mut remaining = all_keys();
        loop {
            let mut changes = self.flush_if_due()?;
            self.interrupt_oversized_reads()?;
            if self.file.access.is_corrupt() {
                return Ok(false);
            }
            let view = self.file.view()?;
            let mut step = Buffer::default();
            let mut is_last = false;
            while !is_last && step.written_bytes < COPY_STEP_BYTES {
                let batch =
                    view.read_batch(&remaining, /* is_reverse */ false, MAX_BATCH_ROWS);
                let Some(batch) = unless_corrupt(batch)? else { return Ok(false) };
                is_last = batch.is_last;
                for (key, value) in batch.rows {
                    remaining.start = successor(&key);
                    step.set(key, Some(value));
                }
            }

            changes.push(step);
            let is_written = copy.write(&changes).is_ok();
            if is_last || !is_written || self.is_closing() || self.disk_space()?.is_low {
                return Ok(is_last && is_written);
            }
        }
    }
}
