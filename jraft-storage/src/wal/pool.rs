//! Segment files for later: used ones, kept as spares, and new ones, filled with zeros before they are needed.
//!
//! [`Pool::work`] does what can wait, a piece at a time, on any thread. The writer only takes the next segment, which lies
//! ready. It makes one itself if none does.

use std::collections::VecDeque;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use jraft_spi::storage::StorageError;
use parking_lot::Mutex;

use super::WalOptions;
use super::files::OpenFiles;
use super::format::SegmentHeader;
use super::segment::Segment;
use crate::disk::{Context, Disk, DiskFile};

/// The supply of segments of one log.
pub(super) struct Pool {
    disk: Arc<dyn Disk>,
    files: Arc<OpenFiles>,
    dir: PathBuf,
    options: WalOptions,
    /// Locked for moments only.
    ready: Mutex<ReadySegments>,
    /// Held while files are made, named or removed: by the writer only if no segment is ready.
    spare_files: Mutex<SpareFiles>,
}

/// What the writer gives and takes.
struct ReadySegments {
    /// The next segment, empty.
    next: Option<Arc<Segment>>,
    /// Segments that the log does not need any more, oldest first.
    free: VecDeque<Arc<Segment>>,
    /// The newest segment of the log, and how far it is written.
    newest: u64,
    offset: u64,
    /// Bytes that were written since the log was opened.
    written: u64,
    /// The size of all files that have the name of a segment.
    segment_file_bytes: u64,
    /// There was no room on the disk: nothing is filled before the writer has needed a segment.
    disk_full: bool,
}

/// Files without a place in the log.
struct SpareFiles {
    spares: Vec<Spare>,
    /// A new file, zeros up to `filled`.
    partial: Option<PartialFile>,
    /// The number of the next new spare.
    number: u64,
    /// The log is closed: its directory may belong to another one.
    closed: bool,
}

/// A file of the usual size.
pub(super) struct Spare {
    path: PathBuf,
    /// New: zeros behind the place of the header.
    zeroed: bool,
}

struct PartialFile {
    path: PathBuf,
    file: Arc<dyn DiskFile>,
    filled: u64,
}

impl Pool {
    /// The pool of a log with these segments and these spare files.
    pub(super) fn new(
        files: Arc<OpenFiles>,
        dir: PathBuf,
        options: WalOptions,
        segments: &VecDeque<Arc<Segment>>,
        spares: Vec<PathBuf>,
    ) -> Self {
        let ready = ReadySegments {
            next: None,
            free: VecDeque::new(),
            newest: segments.back().map_or(0, |newest| newest.sequence()),
            offset: 0,
            written: 0,
            segment_file_bytes: segments.iter().map(|segment| segment.header.bytes).sum(),
            disk_full: false,
        };
        let number = next_number(&spares);
        let spares = spares.into_iter().map(|path| Spare { path, zeroed: false }).collect();
        let spare_files = SpareFiles { spares, partial: None, number, closed: false };
        let disk = Arc::clone(&files.disk);
        Self { disk, files, dir, options, ready: Mutex::new(ready), spare_files: Mutex::new(spare_files) }
    }

    /// The next segment. If it is smaller than `bytes`, the next call returns one that is not.
    ///
    /// If the disk is full ([`StorageError::Full`]) nothing has changed.
    pub(super) fn take(&self, bytes: u64) -> Result<Arc<Segment>, StorageError> {
        if let Some(next) = self.take_ready() {
            return Ok(next);
        }
        // Whoever works on a file has finished its piece when this is locked.
        let spare_files = &mut *self.spare_files.lock();
        if let Some(next) = self.take_ready() {
            return Ok(next);
        }
        self.prepare_next(spare_files, bytes)?;
        Ok(self.take_ready().expect("it was just made"))
    }

    fn take_ready(&self) -> Option<Arc<Segment>> {
        self.ready.lock().take()
    }

    /// The newest segment is written up to `offset`, `fresh` more bytes than before.
    pub(super) fn record_progress(&self, offset: u64, new_bytes: u64) {
        let mut ready = self.ready.lock();
        ready.offset = offset;
        ready.written += new_bytes;
    }

    /// Takes back a segment that is not needed any more. The record that says so is durable.
    pub(super) fn release(&self, segment: Arc<Segment>) {
        self.ready.lock().free.push_back(segment);
    }

    /// Does a piece of what can wait. False if there is nothing to do, or no room to do it.
    pub(super) fn work(&self) -> Result<bool, StorageError> {
        let spare_files = &mut *self.spare_files.lock();
        if spare_files.closed {
            return Ok(false);
        }
        let result = self.step(spare_files);
        if result.as_ref().is_err_and(StorageError::is_full) {
            // What is named or given back is tried again later.
            self.ready.lock().disk_full = true;
            return Ok(false);
        }
        result
    }

    /// Whether [`Self::work`] has something to do.
    pub(super) fn has_work(&self) -> bool {
        // Whoever holds the lock works.
        self.spare_files.try_lock().is_some_and(|spare_files| !spare_files.closed && self.plan(&spare_files).is_some())
    }

    /// When this returns, no more files are changed but by the writer.
    pub(super) fn close(&self) {
        self.spare_files.lock().closed = true;
    }

    /// What tells how fast to work.
    pub(super) fn progress(&self) -> Progress {
        let spare_files = self.spare_files.lock();
        let is_filling = matches!(self.plan(&spare_files), Some(Job::Fill));
        self.progress_of(&spare_files, is_filling)
    }

    fn progress_of(&self, spare_files: &SpareFiles, is_filling: bool) -> Progress {
        let filled = spare_files.partial.as_ref().map_or(0, |partial| partial.filled);
        let ready = self.ready.lock();
        let size = self.options.segment_bytes;
        let left = size.saturating_sub(ready.offset);
        let has_next = ready.next.is_some() || !spare_files.spares.is_empty();
        let urgency = if is_filling && has_next {
            Urgency::Relaxed
        } else if is_filling && size - filled > FILL_RATIO * left {
            Urgency::Late
        } else {
            Urgency::OnSchedule
        };
        Progress { written: ready.written, urgency }
    }

    fn step(&self, spare_files: &mut SpareFiles) -> Result<bool, StorageError> {
        match self.plan(spare_files) {
            None => return Ok(false),
            Some(Job::Activate) => self.prepare_next(spare_files, 0)?,
            Some(Job::Retire(segment)) => self.retire(spare_files, &segment)?,
            Some(Job::Fill) => {
                let filled = spare_files.partial.as_ref().map_or(0, |partial| partial.filled);
                let is_late = self.progress_of(spare_files, true).next == Urgency::Late;
                let chunk = if is_late { LATE_FILL_CHUNK_BYTES } else { FILL_CHUNK_BYTES };
                self.fill(spare_files, (filled + chunk).min(self.options.segment_bytes))?;
                let is_complete = |partial: &mut PartialFile| partial.filled == self.options.segment_bytes;
                if let Some(PartialFile { path, .. }) = spare_files.partial.take_if(is_complete) {
                    spare_files.spares.push(Spare { path, zeroed: true });
                }
            }
        }
        Ok(true)
    }

    /// The most urgent work.
    fn plan(&self, spare_files: &SpareFiles) -> Option<Job> {
        let ready = self.ready.lock();
        let available = spare_files.spares.len() + usize::from(ready.next.is_some());
        let size = self.options.segment_bytes;
        let ahead = (ready.written / (size / PREALLOCATION_FACTOR)).min(MAX_PREALLOCATED) as usize;
        let needed_soon = ready.offset > size / 2 || ahead > 0;
        if needed_soon && ready.next.is_none() && !spare_files.spares.is_empty() {
            return Some(Job::Activate);
        }
        if let Some(segment) = ready.free.front() {
            return Some(Job::Retire(Arc::clone(segment)));
        }
        let total_bytes = ready.segment_file_bytes + spare_files.spares.len() as u64 * size;
        let within_limit = total_bytes + size <= self.options.max_total_bytes();
        let is_wanted = available < ahead && within_limit || available == 0 && needed_soon;
        (is_wanted && !ready.disk_full).then_some(Job::Fill)
    }

    /// Makes the next segment of a spare, or of a new file if there is none or it must have more than the usual size.
    fn prepare_next(&self, spare_files: &mut SpareFiles, bytes: u64) -> Result<(), StorageError> {
        let segment_bytes = self.options.segment_bytes;
        if bytes <= segment_bytes
            && let Some(spare) = spare_files.spares.last()
        {
            let file = self.disk.open(&spare.path).context("open", &spare.path)?;
            self.activate(&file, &spare.path, segment_bytes, spare.zeroed)?;
            spare_files.spares.pop();
            return Ok(());
        }
        self.fill(spare_files, bytes.max(segment_bytes))?;
        let partial = spare_files.partial.as_mut().expect("it was just filled");
        let named = self.activate(&partial.file, &partial.path, partial.filled, true);
        partial.truncate_if_full(named)?;
        spare_files.partial = None;
        Ok(())
    }

    /// Goes on filling the new file, or begins one.
    fn fill(&self, spare_files: &mut SpareFiles, to: u64) -> Result<(), StorageError> {
        if spare_files.partial.is_none() {
            let path = self.new_spare(spare_files);
            let file = self.disk.create(&path).context_or_full("make", &path)?;
            spare_files.partial = Some(PartialFile { path, file, filled: 0 });
        }
        let partial = spare_files.partial.as_mut().expect("there is one now");
        let filled =
            fill(&*partial.file, partial.filled, to).map_err(|error| with_segment_size(error, to));
        let filled = filled.context_or_full("fill", &partial.path);
        partial.truncate_if_full(filled)?;
        partial.filled = to;
        Ok(())
    }

    /// Writes the header, and only then gives the file the name of the next segment.
    fn activate(
        &self,
        file: &Arc<dyn DiskFile>,
        from: &Path,
        bytes: u64,
        zeroed: bool,
    ) -> Result<(), StorageError> {
        // Nobody else begins a segment meanwhile: that takes the lock of the stock.
        let sequence = self.ready.lock().newest + 1;
        let salt = self.disk.unique_id();
        let directory_id = self.options.directory_id;
        let header = SegmentHeader { sequence, bytes, salt, directory_id, zeroed };
        file.write_at(0, &header.encode()).context_or_full("write", from)?;
        file.sync_data().context_or_full("sync", from)?;
        let path = self.dir.join(Segment::name(sequence));
        self.disk.rename(from, &path).context_or_full("rename", from)?;
        self.disk.sync_dir(&self.dir).context("sync", &self.dir)?;
        let segment = Arc::new(Segment::new(header, path, Arc::clone(file), &self.files));
        let mut ready = self.ready.lock();
        ready.segment_file_bytes += bytes;
        ready.next = Some(segment);
        Ok(())
    }

    /// Makes a spare of the oldest segment that is not needed, or removes it if there is enough.
    fn retire(&self, spare_files: &mut SpareFiles, segment: &Segment) -> Result<(), StorageError> {
        let size = segment.header.bytes;
        let segment_bytes = self.options.segment_bytes;
        let files = spare_files.spares.len() + usize::from(spare_files.partial.is_some());
        let total_bytes = self.ready.lock().segment_file_bytes + files as u64 * segment_bytes;
        if size == segment_bytes && total_bytes <= self.options.max_total_bytes() {
            let path = self.new_spare(spare_files);
            retire(&self.files, &self.dir, segment, Some(&path))?;
            spare_files.spares.push(Spare { path, zeroed: false });
        } else {
            retire(&self.files, &self.dir, segment, None)?;
        }
        let mut ready = self.ready.lock();
        ready.free.pop_front();
        ready.segment_file_bytes -= size;
        Ok(())
    }

    fn new_spare(&self, spare_files: &mut SpareFiles) -> PathBuf {
        spare_files.number += 1;
        self.dir.join(spare_name(spare_files.number - 1))
    }
}

/// See [`Pool::pace`].
pub(super) struct Progress {
    /// Bytes that the log has written since it was opened.
    pub(super) written: u64,
    pub(super) next: Urgency,
}

/// Whether the next segment will be ready when the newest one is full.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Urgency {
    /// It is already.
    Relaxed,
    /// It will, if for each byte of the log [`FILL_RATIO`] bytes are filled.
    OnSchedule,
    Late,
}

/// A piece of work.
enum Job {
    /// Make the next segment of a spare.
    Activate,
    Retire(Arc<Segment>),
    Fill,
}

impl ReadySegments {
    /// The next segment, if it lies ready: from now on the newest one.
    fn take(&mut self) -> Option<Arc<Segment>> {
        let next = self.next.take()?;
        self.newest = next.sequence();
        self.offset = 0;
        self.disk_full = false;
        Some(next)
    }
}

impl PartialFile {
    /// If the disk is full, empties the file: term and vote may need the room.
    fn truncate_if_full<T>(&mut self, result: Result<T, StorageError>) -> Result<T, StorageError> {
        if result.as_ref().is_err_and(StorageError::is_full) {
            self.file.set_len(0).context("empty", &self.path)?;
            self.filled = 0;
        }
        result
    }
}

/// Real zeros, synced: a sync of a log in a file with holes would have to write metadata, too.
fn fill(file: &dyn DiskFile, mut from: u64, to: u64) -> std::io::Result<()> {
    while from < to {
        let chunk = (to - from).min(ZEROS.len() as u64) as usize;
        file.write_at(from, &ZEROS[..chunk])?;
        from += chunk as u64;
    }
    file.sync_data()
}

/// A disk can be full for a segment, though it has room for other files.
fn with_segment_size(error: std::io::Error, bytes: u64) -> std::io::Error {
    let size = match bytes >> 20 {
        0 => format!("{bytes} bytes"),
        size => format!("{size} MiB"),
    };
    std::io::Error::new(error.kind(), format!("{error}; the next file of the log takes {size}"))
}

/// Takes a segment that is not needed out of the log: it becomes the file `spare`, or is removed.
///
/// One by one, each with a sync: if a crash undid the removal of an earlier name only, a segment would seem to be missing.
pub(super) fn retire(
    files: &OpenFiles,
    dir: &Path,
    segment: &Segment,
    spare: Option<&Path>,
) -> Result<(), StorageError> {
    match spare {
        Some(spare) => files.disk.rename(&segment.path, spare).context_or_full("rename", &segment.path)?,
        None => files.disk.remove(&segment.path).context("remove", &segment.path)?,
    }
    segment.retire();
    files.disk.sync_dir(dir).context("sync", dir)
}

/// The name of a spare beside these ones.
pub(super) fn new_spare(dir: &Path, spares: &[PathBuf]) -> PathBuf {
    dir.join(spare_name(next_number(spares)))
}

/// Spares have numbers of their own, which say nothing.
fn spare_name(number: u64) -> String {
    format!("{number:020}{SPARE_SUFFIX}")
}

fn next_number(spares: &[PathBuf]) -> u64 {
    let number = |path: &PathBuf| path.file_stem()?.to_str()?.parse::<u64>().ok();
    spares.iter().filter_map(number).max().map_or(1, |last| last.saturating_add(1))
}

/// What a spare file's name ends with.
pub(super) const SPARE_SUFFIX: &str = ".spare";
/// Zeros written at a time to a file that can wait.
pub(super) const FILL_CHUNK_BYTES: u64 = 1 << 18;
/// The same if the next segment would come too late. The log would have to wait until all of it is filled, much longer than for one such piece.
pub(super) const LATE_FILL_CHUNK_BYTES: u64 = 1 << 22;
/// So a segment of which half is written has the next one ready in time.
pub(super) const FILL_RATIO: u64 = 2;
/// A segment more should be ready whenever an eighth of one was written since the log was opened. So one that takes little gets no
/// room that it does not need, and one that takes much is soon ahead.
const PREALLOCATION_FACTOR: u64 = 8;
/// So many are made ready ahead at most.
const MAX_PREALLOCATED: u64 = 4;
/// Zeros to write.
pub(super) static ZEROS: [u8; 1 << 20] = [0; 1 << 20];
