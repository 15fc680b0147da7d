//! The thread that writes the buffer to the file, and returns unused space to the file system.

use std::path::PathBuf;
use std::sync::atomic::Ordering;
use std::sync::{Arc, Weak};
use std::thread::{self, JoinHandle};
use std::time::{Duration, Instant};
use std::{fs, io, mem};

use bytes::Bytes;
use jraft_core::internal::platform;
use jraft_core::store::{DiskSpace, Location};

use super::buffer::Buffer;
use super::database::Database;
use super::file::{FileView, MAX_BATCH_ROWS, RowFile, open_or_create};
use super::view::successor;
use crate::files::{DirLock, remove_if_exists};

pub(crate) const FILE: &str = "rows.redb";
/// A file that is not complete yet.
const NEW_FILE: &str = "rows.redb.new";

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

/// Owns the thread. Dropping it flushes the buffer and closes the file.
#[derive(Debug)]
pub(super) struct WriterThread {
    pub(super) database: Arc<Database>,
    thread: Option<JoinHandle<()>>,
}

impl WriterThread {
    pub(super) fn start(dir: PathBuf, location: &Location, cache_bytes: u64) -> io::Result<Self> {
        let mut writer = Writer::open(dir, location.clone(), cache_bytes)?;
        let database = Arc::clone(&writer.database);
        let thread = thread::Builder::new().name("jraft-rows".to_owned()).spawn(move || {
            // The groups receive the error from their next call.
            drop(Arc::clone(&writer.database).fail_on_error(|| writer.run()));
            writer.close();
        })?;
        Ok(Self { database, thread: Some(thread) })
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
    dir: PathBuf,
    location: Location,
    cache_bytes: u64,
    flushed_at: Instant,
    no_shrink_before: Instant,
    low_on_space_since: Option<Instant>,
    /// The views of earlier flushes that may still be open, oldest first.
    old_views: Vec<OldView>,
    lock: DirLock,
}

/// A view of the file that keeps the pages which later flushes replace from being reused.
struct OldView {
    view: Weak<FileView>,
    /// The value of `FileAccess::written_bytes` when the next view was published.
    written_bytes: u64,
}

impl Writer {
    fn open(dir: PathBuf, location: Location, cache_bytes: u64) -> io::Result<Self> {
        let lock = DirLock::acquire(&dir)?;
        remove_if_exists(&dir.join(NEW_FILE))?;
        if !dir.join(FILE).try_exists()? {
            RowFile::open(open_or_create(&dir.join(NEW_FILE))?, 0, Arc::default())?.write(&[])?;
            fs::rename(dir.join(NEW_FILE), dir.join(FILE))?;
        }
        lock.sync()?;

        let database = Arc::<Database>::default();
        let file =
            RowFile::open(open_or_create(&dir.join(FILE))?, cache_bytes, database.access.clone())?;
        database.access.is_running.store(true, Ordering::Relaxed);
        let now = Instant::now();
        let mut writer = Self {
            database,
            file,
            dir,
            location,
            cache_bytes,
            flushed_at: now,
            no_shrink_before: now,
            low_on_space_since: None,
            old_views: Vec::new(),
            lock,
        };
        writer.publish()?;
        Ok(writer)
    }

    fn run(&mut self) -> io::Result<()> {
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
        self.database.access.retry(|| self.location.disk_space())
    }

    fn close(self) {
        let view = self.database.state.lock().file.take();
        drop(view);
        drop(self.file);
        *self.database.access.is_closed.write() = true;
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
        self.file.write(changes)?;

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
        let path = self.dir.join(FILE);
        Ok(platform::allocated_bytes(&self.database.access.retry(|| path.metadata())?))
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
        let RowFile { live_bytes, peak_bytes, spare_bytes, .. } = self.file;
        let deleted_bytes = peak_bytes - live_bytes;
        let unused_bytes = deleted_bytes + spare_bytes;
        let held_bytes = self.held_bytes();
        self.location.set_reusable_bytes(unused_bytes.saturating_sub(held_bytes));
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
        let path = self.dir.join(FILE);
        let new_path = self.dir.join(NEW_FILE);
        // The descriptor is kept, because the process may have none left after the rename.
        let Ok(new_file) = open_or_create(&new_path) else { return Ok(()) };
        let copy = RowFile::open(Arc::clone(&new_file), COPY_STEP_BYTES as u64, Arc::default());
        let is_copied = match copy {
            Ok(copy) => self.copy_to(copy)?,
            Err(_) => false,
        };
        if !is_copied {
            return access.retry(|| remove_if_exists(&new_path));
        }

        access.retry(|| fs::rename(&new_path, &path))?;
        self.lock.sync()?;
        self.file = RowFile::open(new_file, self.cache_bytes, Arc::clone(&access))?;
        self.publish()?;
        // The older views hold all of the previous file.
        access.written_bytes.fetch_add(file_bytes, Ordering::Relaxed);
        Ok(())
    }

    /// Copies the rows in key order, and writes the changes of the meantime to both files. Returns
    /// `false` if it gives up. An error of the copy is no failure of the database.
    fn copy_to(&mut self, mut copy: RowFile) -> io::Result<bool> {
        // Every key starts with an ASCII character.
        let mut remaining = Bytes::new()..Bytes::from_static(&[u8::MAX]);
        loop {
            let mut changes = self.flush_if_due()?;
            self.interrupt_oversized_reads()?;
            let view = self.file.view()?;
            let mut step = Buffer::default();
            let mut is_last = false;
            while !is_last && step.written_bytes < COPY_STEP_BYTES {
                let batch =
                    view.read_batch(&remaining, /* is_reverse */ false, MAX_BATCH_ROWS)?;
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
