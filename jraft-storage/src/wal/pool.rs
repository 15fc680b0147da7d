//! Preallocates and recycles segment files.
//!
//! *Retiring* a segment removes it from the log, and either recycles or deletes its file. A *spare*
//! is a file that is not part of the log: either newly zero-filled, or a segment retired after
//! compaction. *Activating* a spare writes its header and gives it the file name of the next
//! segment. That segment is then *prepared*; it becomes the *active* segment when the writer takes
//! it and starts to append to it.
//!
//! [`Pool::run_step`] does this work in small steps, usually on a background thread (the *file
//! worker*), so the writer normally finds a prepared segment. If there is none, the writer prepares
//! one itself.
//!
//! None of this work touches a file that the log needs, so any failure can be retried. A failed
//! operation may have taken effect, so the pool then finds its spares by listing the directory.
//! The pool asserts that it never retires the active segment or replaces a prepared one. The test
//! `any_other_failed_operation_is_retried` checks the retries.

use std::collections::VecDeque;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use jraft_spi::storage::StorageError;
use parking_lot::Mutex;
use slog::{Logger, warn};

use super::WalOptions;
use super::file_cache::FileCache;
use super::format::SegmentHeader;
use super::groups::Groups;
use super::segment::{CORRUPT_SUFFIX, Segment, set_aside_path};
use crate::disk::{Context, Disk, DiskFile, into_retryable};

/// Supplies one log with segments.
pub(super) struct Pool {
    disk: Arc<dyn Disk>,
    file_cache: Arc<FileCache>,
    dir: PathBuf,
    directory_id: u64,
    options: WalOptions,
    /// Locked only briefly, never during I/O.
    ready: Mutex<ReadySegments>,
    /// Locked while files are created, renamed or removed. The writer locks it only if no segment
    /// is prepared.
    spare_files: Mutex<SpareFiles>,
    log: Logger,
}

/// State exchanged with the writer.
struct ReadySegments {
    /// The next segment, activated and empty.
    next: Option<Arc<Segment>>,
    /// Segments that the writer has released and that wait to be retired, oldest first.
    released_segments: VecDeque<Arc<Segment>>,
    /// Sequence number and write offset of the active segment.
    active_sequence: u64,
    active_offset: u64,
    /// Bytes written since the log was opened.
    written_bytes: u64,
    /// Total size of all segment (`.wal`) files. Spares are not included.
    segment_file_bytes: u64,
    /// Total size of the spares, as of the last change to them.
    spare_bytes: u64,
    /// The largest size of the live entries in the current period of [`PEAK_PERIOD_SECONDS`].
    peak_live_bytes: u64,
    /// The same for the previous period.
    previous_peak_live_bytes: u64,
    /// As of the last tick. `None` if the disk has no reserve, or cannot be measured.
    disk_limit: Option<DiskLimit>,
    /// Number of calls of [`Pool::tick`].
    seconds: u64,
    /// See [`min_unused_files`].
    min_unused_files: usize,
    /// Set when a step has failed, for example on a full disk. Suspends the zero-filling of new
    /// files until the writer takes another segment.
    has_failed: bool,
}

/// How much space the disk leaves to the log.
#[derive(Clone, Copy)]
struct DiskLimit {
    reserve_bytes: u64,
    /// The total size of files that leaves the reserve free.
    affordable_bytes: u64,
}

/// Files that are not part of the log.
struct SpareFiles {
    spares: Vec<Spare>,
    /// The new file that is being zero-filled.
    partial: Option<PartialFile>,
    /// Number for the name of the next spare.
    next_number: u64,
    /// Set after a failure, until the directory has been listed again.
    is_outdated: bool,
    /// Set when the engine is dropped. Another engine may then own the directory.
    closed: bool,
}

/// An unused file of the configured segment size.
pub(super) struct Spare {
    path: PathBuf,
    /// Whether the file is zero-filled, rather than recycled.
    zeroed: bool,
}

struct PartialFile {
    path: PathBuf,
    file: Arc<dyn DiskFile>,
    filled_bytes: u64,
}

impl Pool {
    /// Creates a pool from the segments and spares that recovery found.
    pub(super) fn new(
        file_cache: Arc<FileCache>,
        dir: PathBuf,
        directory_id: u64,
        options: WalOptions,
        segments: &VecDeque<Arc<Segment>>,
        spares: Vec<PathBuf>,
        log: Logger,
    ) -> Self {
        let ready = ReadySegments {
            next: None,
            released_segments: VecDeque::new(),
            active_sequence: segments.back().map_or(0, |segment| segment.sequence()),
            active_offset: 0,
            written_bytes: 0,
            segment_file_bytes: segments.iter().map(|segment| segment.header.file_size).sum(),
            spare_bytes: spares.len() as u64 * options.segment_bytes,
            peak_live_bytes: 0,
            previous_peak_live_bytes: 0,
            disk_limit: None,
            seconds: 0,
            min_unused_files: 1,
            has_failed: false,
        };
        let next_number = next_spare_number(&spares);
        let spares = spares.into_iter().map(|path| Spare { path, zeroed: false }).collect();
        let spare_files =
            SpareFiles { spares, partial: None, next_number, is_outdated: false, closed: false };
        let disk = Arc::clone(&file_cache.disk);
        Self {
            disk,
            file_cache,
            dir,
            directory_id,
            options,
            ready: Mutex::new(ready),
            spare_files: Mutex::new(spare_files),
            log,
        }
    }

    /// Returns the next segment, whose size is at least `min_bytes`.
    pub(super) fn take_next_segment(&self, min_bytes: u64) -> Result<Arc<Segment>, StorageError> {
        if let Some(next) = self.take_prepared(min_bytes) {
            return Ok(next);
        }
        // Taking this lock waits for the file worker's current step, which may prepare a segment.
        let spare_files = &mut *self.spare_files.lock();
        if let Some(next) = self.take_prepared(min_bytes) {
            return Ok(next);
        }
        self.change_files(spare_files, |spare_files| {
            let too_small = self.ready.lock().next.take();
            if let Some(too_small) = too_small {
                // After a failure, `find_spares` removes it from the log.
                let result = self.retire(spare_files, &too_small);
                self.forget(&too_small);
                result?;
            }
            self.recycle_if_no_spare(spare_files)?;
            self.prepare_next(spare_files, min_bytes)
        })?;
        Ok(self.take_prepared(min_bytes).expect("next segment was just prepared"))
    }

    /// Returns whether files for the next `count` segments exist.
    pub(super) fn has_unused_files(&self, count: usize) -> bool {
        let ready = self.ready.lock();
        let spares = ready.spare_bytes / self.options.segment_bytes;
        u64::from(ready.next.is_some()) + spares >= count as u64
    }

    /// Returns whether the background work has failed since the active segment was started.
    pub(super) fn has_failed(&self) -> bool {
        self.ready.lock().has_failed
    }

    /// Recycles or creates files until there are enough for the next `count` segments.
    pub(super) fn ensure_unused_files(&self, count: usize) -> Result<(), StorageError> {
        self.change_files(&mut self.spare_files.lock(), |spare_files| {
            self.recycle_if_no_spare(spare_files)?;
            while self.available_files(spare_files) < count {
                if !self.retire_oldest_released(spare_files)? {
                    self.fill_spare(spare_files, self.options.segment_bytes)?;
                }
            }
            Ok(())
        })
    }

    /// Recycling is faster than filling a new file, and needs no free space.
    fn recycle_if_no_spare(&self, spare_files: &mut SpareFiles) -> Result<(), StorageError> {
        while spare_files.spares.is_empty() && self.retire_oldest_released(spare_files)? {}
        Ok(())
    }

    fn available_files(&self, spare_files: &SpareFiles) -> usize {
        self.ready.lock().available_files(spare_files)
    }

    /// Runs `change`, and makes any failure retryable.
    fn change_files<T>(
        &self,
        spare_files: &mut SpareFiles,
        change: impl FnOnce(&mut SpareFiles) -> Result<T, StorageError>,
    ) -> Result<T, StorageError> {
        let result = self.find_spares(spare_files).and_then(|()| change(spare_files));
        if result.is_err() {
            // Snapshots may need its space. If these calls fail too, the next change catches up.
            if let Some(PartialFile { path, .. }) = spare_files.partial.take() {
                drop(self.disk.remove(&path));
            }
            spare_files.is_outdated = true;
            drop(self.find_spares(spare_files));
        }
        self.update_spare_bytes(spare_files);
        result.map_err(|error| into_retryable(error, &self.dir))
    }

    /// Rebuilds the list of spares if it is outdated. A segment whose activation has failed becomes
    /// a spare again, so that a retry repeats every step, and does not rely on a failed fsync.
    fn find_spares(&self, spare_files: &mut SpareFiles) -> Result<(), StorageError> {
        if !spare_files.is_outdated {
            return Ok(());
        }
        let last_segment = {
            let ready = self.ready.lock();
            ready.active_sequence + u64::from(ready.next.is_some())
        };
        spare_files.spares.clear();
        for name in self.disk.list(&self.dir).context("list", &self.dir)? {
            let mut path = self.dir.join(&name);
            let name = name.to_string_lossy();
            if Segment::parse_name(&name).is_some_and(|sequence| sequence > last_segment) {
                let segment = std::mem::replace(&mut path, self.new_spare_path(spare_files));
                self.disk.rename(&segment, &path).context_or_disk_full("rename", &segment)?;
            } else if !name.ends_with(SPARE_SUFFIX) {
                continue;
            }
            let spare = check_spare(&*self.disk, path, self.options.segment_bytes)?;
            spare_files.spares.extend(spare.map(|path| Spare { path, zeroed: false }));
        }
        self.disk.sync_dir(&self.dir).context("fsync", &self.dir)?;
        spare_files.is_outdated = false;
        Ok(())
    }

    fn take_prepared(&self, min_bytes: u64) -> Option<Arc<Segment>> {
        self.ready.lock().take(min_bytes)
    }

    /// Returns the total size of the segments and the spares.
    pub(super) fn disk_bytes(&self) -> u64 {
        let ready = self.ready.lock();
        ready.segment_file_bytes + ready.spare_bytes
    }

    fn update_spare_bytes(&self, spare_files: &SpareFiles) {
        let partial_bytes = spare_files.filled_bytes();
        let complete_bytes = spare_files.spares.len() as u64 * self.options.segment_bytes;
        self.ready.lock().spare_bytes = complete_bytes + partial_bytes;
    }

    /// Records the write offset in the active segment, the bytes written since the last call, and
    /// the size of the groups.
    pub(super) fn record_write_progress(&self, offset: u64, new_bytes: u64, groups: &Groups) {
        let mut ready = self.ready.lock();
        ready.active_offset = offset;
        ready.written_bytes += new_bytes;
        ready.peak_live_bytes = ready.peak_live_bytes.max(groups.live.total);
        ready.min_unused_files = min_unused_files(groups.by_number.len());
    }

    /// Measures the disk, and expires old peaks of the live entries. Must be called about once a
    /// second.
    pub(super) fn tick(&self) {
        let disk_limit = self.measure_disk();
        let mut ready = self.ready.lock();
        ready.disk_limit = disk_limit;
        ready.seconds += 1;
        if ready.seconds.is_multiple_of(PEAK_PERIOD_SECONDS) {
            ready.previous_peak_live_bytes = ready.peak_live_bytes;
            ready.peak_live_bytes = 0;
        }
    }

    /// Implements `LogUsage::max_live_bytes`. A database may take half of the reserve, and the log
    /// needs some of the rest for the unused parts of its segments.
    pub(super) fn max_live_bytes(&self) -> Option<u64> {
        let limit = self.ready.lock().disk_limit?;
        (self.disk_bytes() > limit.affordable_bytes).then_some(limit.reserve_bytes / 4)
    }

    fn measure_disk(&self) -> Option<DiskLimit> {
        let space = self.disk.space(&self.dir).ok()?;
        let reserve = space.reserve_bytes(self.options.min_free_disk_bytes);
        // The margin lets a database grow while spares are deleted.
        let kept_bytes = reserve.saturating_add(reserve / 4);
        let affordable_bytes = (self.disk_bytes() + space.free_bytes).saturating_sub(kept_bytes);
        (reserve > 0).then_some(DiskLimit { reserve_bytes: reserve, affordable_bytes })
    }

    /// Returns the total size of files that the live entries justify.
    ///
    /// It depends on their recent peak, because a busy log regrows right after each compaction, and
    /// would have to zero-fill the files that it has just deleted.
    fn justified_bytes(&self, ready: &ReadySegments) -> u64 {
        let peak = ready.peak_live_bytes.max(ready.previous_peak_live_bytes);
        2 * peak + 4 * self.options.segment_bytes
    }

    /// Returns the total size of files above which only [`min_unused_files`] are kept.
    fn max_total_bytes(&self, ready: &ReadySegments) -> u64 {
        let affordable_bytes = ready.disk_limit.map_or(u64::MAX, |limit| limit.affordable_bytes);
        self.justified_bytes(ready).min(self.options.max_total_bytes()).min(affordable_bytes)
    }

    /// Returns whether the files exceed [`Self::max_total_bytes`].
    fn exceeds_limit(&self, ready: &ReadySegments, spare_files: &SpareFiles) -> bool {
        let spare_count = spare_files.spares.len() + usize::from(spare_files.partial.is_some());
        ready.segment_file_bytes + spare_count as u64 * self.options.segment_bytes
            > self.max_total_bytes(ready)
    }

    /// Queues a segment for retirement. The record that freed it must be durable.
    pub(super) fn release(&self, segment: Arc<Segment>) {
        self.ready.lock().released_segments.push_back(segment);
    }

    /// Runs one step of background work. Returns `false` if there is none, or if it has failed. A
    /// job that activates or retires a segment then stays pending, so a later call retries it.
    pub(super) fn run_step(&self) -> bool {
        let spare_files = &mut *self.spare_files.lock();
        if spare_files.closed {
            return false;
        }
        let result = self.change_files(spare_files, |spare_files| self.run_next_job(spare_files));
        if let Err(error) = &result {
            let had_failed = std::mem::replace(&mut self.ready.lock().has_failed, true);
            if !had_failed {
                warn!(self.log, "cannot prepare or recycle a log segment"; "error" => %error);
            }
        }
        result.unwrap_or(false)
    }

    /// Returns whether [`Self::run_step`] has anything to do.
    pub(super) fn has_work(&self) -> bool {
        // If the lock is held, work is already in progress.
        self.spare_files
            .try_lock()
            .is_some_and(|spare_files| !spare_files.closed && self.next_job(&spare_files).is_some())
    }

    /// Stops background work, waiting for the current step. Afterwards only the writer changes
    /// files.
    pub(super) fn close(&self) {
        self.spare_files.lock().closed = true;
    }

    /// Returns the writer's progress, from which the file worker decides how fast to zero-fill.
    pub(super) fn progress(&self) -> Progress {
        let spare_files = self.spare_files.lock();
        let is_filling = matches!(self.next_job(&spare_files), Some(Job::Fill));
        self.compute_progress(&spare_files, is_filling)
    }

    fn compute_progress(&self, spare_files: &SpareFiles, is_filling: bool) -> Progress {
        let filled_bytes = spare_files.filled_bytes();
        let ready = self.ready.lock();
        let size = self.options.segment_bytes;
        let remaining_bytes = size.saturating_sub(ready.active_offset);
        let has_next = ready.available_files(spare_files) >= ready.min_unused_files;
        let urgency = if is_filling && has_next {
            Urgency::SegmentReady
        } else if is_filling && size - filled_bytes > FILL_RATIO * remaining_bytes {
            Urgency::Late
        } else {
            Urgency::OnSchedule
        };
        Progress { written_bytes: ready.written_bytes, urgency }
    }

    fn run_next_job(&self, spare_files: &mut SpareFiles) -> Result<bool, StorageError> {
        match self.next_job(spare_files) {
            None => return Ok(false),
            Some(Job::Activate) => self.prepare_next(spare_files, /* min_bytes */ 0)?,
            Some(Job::Retire) => return self.retire_oldest_released(spare_files),
            Some(Job::Delete) => {
                let path = match spare_files.partial.take() {
                    Some(partial) => partial.path,
                    None => spare_files.spares.pop().expect("there is a file to delete").path,
                };
                self.disk.remove(&path).context("remove", &path)?;
            }
            Some(Job::Fill) => {
                let progress = self.compute_progress(spare_files, /* is_filling */ true);
                let is_late = progress.urgency == Urgency::Late;
                let chunk = if is_late { LATE_FILL_CHUNK_BYTES } else { FILL_CHUNK_BYTES };
                let end = (spare_files.filled_bytes() + chunk).min(self.options.segment_bytes);
                self.fill_spare(spare_files, end)?;
            }
        }
        Ok(true)
    }

    /// Like [`Self::fill`], but turns a complete file into a spare.
    fn fill_spare(&self, spare_files: &mut SpareFiles, end: u64) -> Result<(), StorageError> {
        self.fill(spare_files, end)?;
        if end == self.options.segment_bytes
            && let Some(partial) = spare_files.partial.take()
        {
            spare_files.spares.push(Spare { path: partial.path, zeroed: true });
        }
        Ok(())
    }

    /// Returns the most urgent job.
    fn next_job(&self, spare_files: &SpareFiles) -> Option<Job> {
        let ready = self.ready.lock();
        let available_files = ready.available_files(spare_files);
        let size = self.options.segment_bytes;
        let wanted_files =
            (ready.written_bytes / (size / PREALLOCATION_FACTOR)).min(MAX_PREALLOCATED) as usize;
        let is_half_full = ready.active_offset > size / 2;
        let is_needed_soon = is_half_full || wanted_files > 0;
        if is_needed_soon && ready.next.is_none() && !spare_files.spares.is_empty() {
            return Some(Job::Activate);
        }
        if !ready.released_segments.is_empty() {
            return Some(Job::Retire);
        }
        let unused_files = available_files + usize::from(spare_files.partial.is_some());
        if unused_files > ready.min_unused_files && self.exceeds_limit(&ready, spare_files) {
            return Some(Job::Delete);
        }
        let new_total = ready.segment_file_bytes + (spare_files.spares.len() as u64 + 1) * size;
        let is_wanted = if available_files < ready.min_unused_files {
            // Until the active segment is half full, copying forward may still free a file.
            is_half_full || wanted_files > 0 && new_total <= self.justified_bytes(&ready)
        } else {
            available_files < wanted_files && new_total <= self.max_total_bytes(&ready)
        };
        (is_wanted && !ready.has_failed).then_some(Job::Fill)
    }

    /// Activates a spare as the next segment. Fills a new file instead if there is no spare, or if
    /// `min_bytes` exceeds the configured segment size.
    fn prepare_next(
        &self,
        spare_files: &mut SpareFiles,
        min_bytes: u64,
    ) -> Result<(), StorageError> {
        let segment_bytes = self.options.segment_bytes;
        if min_bytes <= segment_bytes
            && let Some(spare) = spare_files.spares.last()
        {
            let file = self.disk.open(&spare.path).context("open", &spare.path)?;
            self.activate(&file, &spare.path, segment_bytes, spare.zeroed)?;
            spare_files.spares.pop();
            return Ok(());
        }
        self.fill(spare_files, min_bytes.max(segment_bytes))?;
        let partial = spare_files.partial.as_mut().expect("fill created the file");
        let zeroed = true;
        self.activate(&partial.file, &partial.path, partial.filled_bytes, zeroed)?;
        spare_files.partial = None;
        Ok(())
    }

    /// Zero-fills the partial file up to offset `end`, creating it if necessary.
    fn fill(&self, spare_files: &mut SpareFiles, end: u64) -> Result<(), StorageError> {
        if spare_files.partial.is_none() {
            let path = self.new_spare_path(spare_files);
            let file = create_spare(&*self.disk, &path).context_or_disk_full("create", &path)?;
            spare_files.partial = Some(PartialFile { path, file, filled_bytes: 0 });
        }
        let partial = spare_files.partial.as_mut().expect("partial file exists");
        let result = write_zeros(&*partial.file, partial.filled_bytes, end)
            .map_err(|error| with_segment_size(error, end));
        result.context_or_disk_full("preallocate", &partial.path)?;
        partial.filled_bytes = end;
        Ok(())
    }

    /// Turns a file into the next segment. The header is persisted before the rename, so a `.wal`
    /// file always has a valid header.
    fn activate(
        &self,
        file: &Arc<dyn DiskFile>,
        spare_path: &Path,
        bytes: u64,
        zeroed: bool,
    ) -> Result<(), StorageError> {
        // The caller holds the `spare_files` lock, so no other segment is activated concurrently.
        let sequence = self.ready.lock().active_sequence + 1;
        let salt = self.disk.unique_id();
        let directory_id = self.directory_id;
        let header = SegmentHeader { sequence, file_size: bytes, salt, directory_id, zeroed };
        file.write_at(0, &header.encode()).context_or_disk_full("write", spare_path)?;
        file.sync_data().context_or_disk_full("fsync", spare_path)?;
        let path = self.dir.join(Segment::file_name(sequence));
        self.disk.rename(spare_path, &path).context_or_disk_full("rename", spare_path)?;
        self.disk.sync_dir(&self.dir).context("fsync", &self.dir)?;
        let segment = Arc::new(Segment::new(header, path, Arc::clone(file), &self.file_cache));
        let mut ready = self.ready.lock();
        ready.segment_file_bytes += bytes;
        assert!(ready.next.is_none(), "a prepared segment must not be replaced");
        ready.next = Some(segment);
        Ok(())
    }

    /// Retires the segment that was released first. Returns `false` if there is none.
    fn retire_oldest_released(&self, spare_files: &mut SpareFiles) -> Result<bool, StorageError> {
        let oldest = self.ready.lock().released_segments.front().cloned();
        let Some(segment) = oldest else { return Ok(false) };
        // An earlier attempt may have failed only after it had renamed or deleted the file.
        if self.disk.exists(&segment.path).context("stat", &segment.path)? {
            self.retire(spare_files, &segment)?;
        }
        self.forget(&segment);
        self.ready.lock().released_segments.pop_front();
        Ok(true)
    }

    fn forget(&self, segment: &Segment) {
        segment.mark_retired();
        self.ready.lock().segment_file_bytes -= segment.header.file_size;
    }

    /// Recycles `segment` as a spare, unless it is preserved. Deletes it instead if its size
    /// differs from the configured segment size, if its overwrites need free space, or if the files
    /// exceed their limit and enough others are available.
    fn retire(&self, spare_files: &mut SpareFiles, segment: &Segment) -> Result<(), StorageError> {
        let active_sequence = self.ready.lock().active_sequence;
        assert_ne!(segment.sequence(), active_sequence, "the active segment must not be retired");

        // The file may have been truncated. Failing to open it must not stop the log.
        let size = segment.size().unwrap_or(segment.header.file_size);
        let is_copy_on_write = segment.file().is_ok_and(|file| file.is_copy_on_write());
        let is_wanted = {
            let ready = self.ready.lock();
            ready.available_files(spare_files) < ready.min_unused_files
                || !self.exceeds_limit(&ready, spare_files)
        };
        if segment.is_preserved() && self.set_aside_count()? < MAX_SET_ASIDE {
            let path = set_aside_path(&segment.path);
            retire_segment(&self.file_cache, &self.dir, segment, Some(&path))?;
        } else if size == self.options.segment_bytes && is_wanted && !is_copy_on_write {
            let path = self.new_spare_path(spare_files);
            retire_segment(&self.file_cache, &self.dir, segment, Some(&path))?;
            spare_files.spares.push(Spare { path, zeroed: false });
        } else {
            retire_segment(&self.file_cache, &self.dir, segment, /* spare */ None)?;
        }
        Ok(())
    }

    /// Counts the `*.corrupt` files. The operator may delete them at any time.
    fn set_aside_count(&self) -> Result<usize, StorageError> {
        let names = self.disk.list(&self.dir).context("list", &self.dir)?;
        Ok(names.iter().filter(|name| name.to_string_lossy().ends_with(CORRUPT_SUFFIX)).count())
    }

    fn new_spare_path(&self, spare_files: &mut SpareFiles) -> PathBuf {
        spare_files.next_number += 1;
        self.dir.join(spare_name(spare_files.next_number - 1))
    }
}

/// The progress of the writer, relative to preallocation.
pub(super) struct Progress {
    /// Bytes written since the log was opened.
    pub(super) written_bytes: u64,
    pub(super) urgency: Urgency,
}

/// Whether the next segment will be ready before the active one is full.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Urgency {
    /// A file for the next segment is already available.
    SegmentReady,
    /// The segment will be ready in time if [`FILL_RATIO`] bytes are filled per byte written.
    OnSchedule,
    /// The segment will not be ready in time at that rate.
    Late,
}

/// A step of background work.
enum Job {
    /// Turn a spare into the next segment.
    Activate,
    /// Recycle or delete a released segment.
    Retire,
    /// Delete a spare that exceeds the size limit.
    Delete,
    /// Zero-fill the next chunk of a new file.
    Fill,
}

impl SpareFiles {
    /// Returns the size of the partial file, or 0 if there is none.
    fn filled_bytes(&self) -> u64 {
        self.partial.as_ref().map_or(0, |partial| partial.filled_bytes)
    }
}

impl ReadySegments {
    /// Counts the complete files that are not in use.
    fn available_files(&self, spare_files: &SpareFiles) -> usize {
        spare_files.spares.len() + usize::from(self.next.is_some())
    }

    /// Takes the prepared segment, if it has at least `min_bytes`, and makes it the active one.
    fn take(&mut self, min_bytes: u64) -> Option<Arc<Segment>> {
        let next = self.next.take_if(|next| next.header.file_size >= min_bytes)?;
        self.active_sequence = next.sequence();
        self.active_offset = 0;
        self.has_failed = false;
        Some(next)
    }
}

/// Returns how many unused files a log with `groups` groups keeps: one for the next segment, and
/// with several groups another one, to which entries are copied once the disk is full.
pub(super) fn min_unused_files(groups: usize) -> usize {
    groups.clamp(1, 2)
}

/// Returns the spare at `path` if it has the size of a segment. Otherwise removes it: it was only
/// partially filled, or was created before the segment size option changed.
pub(super) fn check_spare(
    disk: &dyn Disk,
    path: PathBuf,
    segment_bytes: u64,
) -> Result<Option<PathBuf>, StorageError> {
    if disk.open(&path).and_then(|file| file.size()).context("open", &path)? == segment_bytes {
        return Ok(Some(path));
    }
    disk.remove(&path).context("remove", &path)?;
    Ok(None)
}

/// Creates an empty file that will become a segment.
pub(super) fn create_spare(disk: &dyn Disk, path: &Path) -> std::io::Result<Arc<dyn DiskFile>> {
    let file = disk.create(path)?;
    // Zoned btrfs refuses. The log then works, but cannot persist a vote on a full disk.
    drop(file.disable_copy_on_write());
    Ok(file)
}

/// Writes and fsyncs zeros, which allocates the file's blocks in advance. With a sparse file, each
/// WAL fsync would also have to persist file system metadata.
pub(super) fn write_zeros(file: &dyn DiskFile, mut offset: u64, end: u64) -> std::io::Result<()> {
    while offset < end {
        let chunk = (end - offset).min(ZEROS.len() as u64) as usize;
        file.write_at(offset, &ZEROS[..chunk])?;
        offset += chunk as u64;
    }
    file.sync_data()
}

/// Adds the segment size to an error message. Otherwise a disk-full error would be confusing if the
/// disk has some free space, but not enough for a segment.
fn with_segment_size(error: std::io::Error, bytes: u64) -> std::io::Error {
    let size = match bytes >> 20 {
        0 => format!("{bytes} bytes"),
        size => format!("{size} MiB"),
    };
    let message = format!(
        "{error}; the next log segment needs {size}, so on a small disk, restart with a lower \
         `wal_segment_bytes`"
    );
    std::io::Error::new(error.kind(), message)
}

/// Durably removes a segment from the log by renaming it to `spare`, or by deleting it.
pub(super) fn retire_segment(
    file_cache: &FileCache,
    dir: &Path,
    segment: &Segment,
    spare: Option<&Path>,
) -> Result<(), StorageError> {
    match spare {
        Some(spare) => file_cache
            .disk
            .rename(&segment.path, spare)
            .context_or_disk_full("rename", &segment.path)?,
        None => file_cache.disk.remove(&segment.path).context("remove", &segment.path)?,
    }
    segment.mark_retired();
    file_cache.disk.sync_dir(dir).context("fsync", dir)
}

/// Returns a path for a spare that does not collide with `spares`.
pub(super) fn new_spare_path(dir: &Path, spares: &[PathBuf]) -> PathBuf {
    dir.join(spare_name(next_spare_number(spares)))
}

/// Returns the file name of a spare. Its number is unrelated to segment sequence numbers.
fn spare_name(number: u64) -> String {
    format!("{number:020}{SPARE_SUFFIX}")
}

fn next_spare_number(spares: &[PathBuf]) -> u64 {
    let number = |path: &PathBuf| path.file_stem()?.to_str()?.parse::<u64>().ok();
    spares.iter().filter_map(number).max().map_or(1, |last| last.saturating_add(1))
}

pub(super) const SPARE_SUFFIX: &str = ".spare";
/// Bytes to zero-fill per step.
pub(super) const FILL_CHUNK_BYTES: u64 = 1 << 18;
/// Bytes to zero-fill per step when the next segment would otherwise not be ready in time. A larger
/// step delays log writes, but far less than if the writer had to fill an entire segment itself.
pub(super) const LATE_FILL_CHUNK_BYTES: u64 = 1 << 22;
/// Bytes to fill per byte of log written. With a ratio of 2, filling can start when the active
/// segment is half full and still finish in time.
pub(super) const FILL_RATIO: u64 = 2;
/// One more segment is preallocated for each `segment_bytes / PREALLOCATION_FACTOR` bytes written
/// since the log was opened. An idle log therefore wastes no space, while a busy log soon has spare
/// files in reserve.
const PREALLOCATION_FACTOR: u64 = 8;
/// Maximum number of segments to preallocate.
const MAX_PREALLOCATED: u64 = 4;
/// Spares outlast a peak of the live entries by one to two such periods. A log that takes longer to
/// regrow is written so slowly that zero-filling does not delay it.
const PEAK_PERIOD_SECONDS: u64 = 30;
/// Number of `*.corrupt` files from which no further retired segment is set aside.
pub(super) const MAX_SET_ASIDE: usize = 8;
pub(super) static ZEROS: [u8; 1 << 20] = [0; 1 << 20];
