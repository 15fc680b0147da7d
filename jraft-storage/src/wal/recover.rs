//! Recovery: makes the files match the part of the log that [`verify`] has decided to keep.
//!
//! A data loss is persisted in `END` before any segment is changed. If the repair is interrupted,
//! the next recovery therefore still reports the loss, although the evidence may be gone.

use std::collections::VecDeque;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use jraft_spi::storage::StorageError;
use slog::{Logger, error, info, warn};

use super::WalOptions;
use super::end::{EndFile, EndRecord, EndState};
use super::file_cache::FileCache;
use super::format::{DATA_START, END_MAGIC, Position, SEGMENT_HEADER_BYTES};
use super::listing::{Listing, PARTIAL_COPY_NAME};
use super::pool::{ZEROS, new_spare_path, retire_segment};
use super::scan::SegmentReader;
use super::segment::Segment;
use super::verify::{Stretch, verify};
use crate::disk::{Context, Disk};

/// The recovered state. All of it is durable.
pub(super) struct Recovery {
    /// The state at the end of the log. `None` if there are no segments.
    pub(super) kept: Option<Stretch>,
    /// The segments, oldest first. Appends continue in the last one.
    pub(super) segments: VecDeque<Arc<Segment>>,
    /// Files that are not part of the log and can be reused as segments.
    pub(super) spares: Vec<PathBuf>,
}

/// The state of a recovery in progress.
struct Repair<'a> {
    disk: &'a dyn Disk,
    files: &'a FileCache,
    listing: Listing,
    log: &'a Logger,
}

/// Recovers the log in `dir`, and records any data loss in `end`. A snapshot covers the entries up
/// to `snapshot_index`.
pub(super) fn recover(
    files: &Arc<FileCache>,
    (dir, options): (&Path, &WalOptions),
    (end, end_state): (&EndFile, EndState),
    snapshot_index: u64,
    log: &Logger,
) -> Result<Recovery, StorageError> {
    let listing = Listing::read(files, dir, options)?;
    let path = end.path().display();
    let (recorded, end_loss) = match end_state {
        EndState::Valid(record) => (Some(record), None),
        EndState::Corrupt => (None, Some(format!("{path} is corrupt: no valid slot"))),
        // `END` does not exist yet if the log is new, or was written by an earlier version.
        EndState::Missing => (None, requires_end(&listing)?.then(|| format!("{path} is missing"))),
    };
    let has_end = recorded.is_some();
    let EndRecord { durable, data_loss: earlier_loss } = recorded.unwrap_or_default();
    let mut verdict = verify(&listing, durable, snapshot_index)?;
    let is_corrupt = verdict.data_loss.is_some();
    let mut repair = Repair { disk: &*files.disk, files, listing, log };
    if is_corrupt && earlier_loss.is_none() {
        repair.remove_files_of_earlier_repair()?;
    }
    if let Some(reason) = &verdict.harmless_corruption {
        warn!(log, "skipped corrupt log entries that are no longer needed"; "reason" => reason);
    }
    let data_loss = earlier_loss.or(verdict.data_loss).or(end_loss);
    if let Some(reason) = &data_loss {
        error!(log, "the log may have lost durable entries"; "reason" => reason);
    }
    if data_loss.is_some() || !has_end {
        end.store(EndRecord { durable, data_loss })?;
    }
    if is_corrupt {
        repair.set_aside_corrupt_files(verdict.kept.as_ref())?;
    }
    repair.remove_unreadable_segments()?;
    if let Some(kept) = &mut verdict.kept {
        repair.zero_tail(kept, is_corrupt)?;
        repair.retire_segments_after(kept, options.segment_bytes)?;
        repair.remove_excess_spares(options)?;
        repair.persist_tail(kept)?;
        let segments = repair.listing.segments.len();
        info!(log, "log recovered"; "segments" => segments, "end" => %kept.end());
    } else if is_corrupt {
        // The log starts over, so reset the position in `END`. With the old position, recovery
        // after another crash would consider the new first segment corrupt, and overwrite the
        // segment that was set aside.
        end.store(EndRecord { durable: Position::default(), data_loss: end.data_loss() })?;
    }
    let Listing { segments, spares, .. } = repair.listing;
    Ok(Recovery { kept: verdict.kept, segments: segments.into(), spares })
}

/// Returns whether any segment was written by a version that maintains `END`.
fn requires_end(listing: &Listing) -> Result<bool, StorageError> {
    for segment in &listing.segments {
        if segment.has_end_marker()? {
            return Ok(true);
        }
    }
    Ok(false)
}

impl Repair<'_> {
    /// Removes the files that an earlier repair set aside, which bounds the space that they use.
    fn remove_files_of_earlier_repair(&self) -> Result<(), StorageError> {
        for path in &self.listing.set_aside {
            self.disk.remove(path).context("remove", path)?;
        }
        self.sync_dir()
    }

    fn sync_dir(&self) -> Result<(), StorageError> {
        self.disk.sync_dir(&self.listing.dir).context("fsync", &self.listing.dir)
    }

    /// Renames the unreadable segments and those after `kept` to `*.corrupt`, and copies the
    /// segment in which `kept` ends. They may hold the only copy of some entries.
    fn set_aside_corrupt_files(&mut self, kept: Option<&Stretch>) -> Result<(), StorageError> {
        if let Some(kept) = kept {
            self.copy_unless_full(&kept.segment)?;
        }
        let mut sequences: Vec<u64> =
            std::mem::take(&mut self.listing.unreadable).into_keys().collect();
        while let Some(segment) = self.pop_segment_after(kept) {
            segment.mark_retired();
            sequences.push(segment.sequence());
        }
        for sequence in sequences {
            let (from, to) = (self.listing.path(sequence), self.listing.set_aside_path(sequence));
            self.disk.rename(&from, &to).context_or_disk_full("rename", &from)?;
        }
        self.sync_dir()
    }

    /// Sets aside a copy of `segment`, unless an interrupted repair has already done so. The copy
    /// is only for inspection, so it is omitted if the disk is full.
    fn copy_unless_full(&self, segment: &Arc<Segment>) -> Result<(), StorageError> {
        let to = &self.listing.set_aside_path(segment.sequence());
        if self.disk.exists(to).context("stat", to)? {
            return Ok(());
        }
        let temporary = self.listing.dir.join(PARTIAL_COPY_NAME);
        let result = self.copy(segment, &temporary).and_then(|()| {
            self.disk.rename(&temporary, to).context_or_disk_full("rename", &temporary)
        });
        match result {
            Err(error) if error.is_full() => {
                warn!(self.log, "cannot keep a copy of the corrupt segment"; "error" => %error);
                // The file does not exist if its creation failed.
                drop(self.disk.remove(&temporary));
                Ok(())
            }
            result => result,
        }
    }

    fn copy(&self, segment: &Arc<Segment>, to: &Path) -> Result<(), StorageError> {
        let file = self.disk.create(to).context_or_disk_full("create", to)?;
        let mut reader = SegmentReader::new(Arc::clone(segment));
        for offset in (0..segment.size()?).step_by(ZEROS.len()) {
            let bytes = reader.slice(offset, ZEROS.len() as u64)?;
            file.write_at(offset, bytes).context_or_disk_full("write", to)?;
        }
        file.sync_data().context_or_disk_full("fsync", to)
    }

    /// Removes the segments with a corrupt header. [`verify`] has found that they are not needed.
    fn remove_unreadable_segments(&self) -> Result<(), StorageError> {
        for (&sequence, reason) in &self.listing.unreadable {
            let path = self.listing.path(sequence);
            warn!(self.log, "removing a corrupt log segment that is not needed";
                "file" => %path.display(), "reason" => reason);
            self.disk.remove(&path).context("remove", &path)?;
        }
        Ok(())
    }

    /// Overwrites with zeros whatever follows `kept` in its segment, and restores the size of a
    /// truncated file.
    fn zero_tail(&self, kept: &mut Stretch, is_corrupt: bool) -> Result<(), StorageError> {
        let tail = kept.scan_tail()?;
        let segment = &kept.segment;
        // A segment file was either zero-filled at creation (`header.zeroed`) or recycled. A
        // recycled file contains stale bytes from its previous use. They can stay, because they
        // never pass verification. In such a file, only the batches written with this segment's
        // checksum seed must be erased.
        let is_recycled = !segment.header.zeroed;
        let end = if is_recycled { tail.batches_end } else { tail.nonzero_bytes_end };
        let size = segment.size()?;
        let file = segment.file()?;
        for range in [kept.offset..end.min(size), size..segment.header.file_size] {
            for offset in range.clone().step_by(ZEROS.len()) {
                let zeros = &ZEROS[..(range.end - offset).min(ZEROS.len() as u64) as usize];
                file.write_at(offset, zeros).context_or_disk_full("write", &segment.path)?;
            }
        }
        if end > kept.offset && !is_corrupt {
            warn!(self.log, "discarded torn tail of the log, which was never durable";
                "file" => %segment.path.display(), "offset" => kept.offset,
                "bytes" => end - kept.offset);
        }
        Ok(())
    }

    /// Removes and returns the newest segment, if it is after `kept`.
    fn pop_segment_after(&mut self, kept: Option<&Stretch>) -> Option<Arc<Segment>> {
        let last_kept = kept.map(|kept| kept.segment.sequence());
        self.listing.segments.pop_if(|segment| Some(segment.sequence()) > last_kept)
    }

    /// Retires (removes from the log) the segments after the end of the log. Each of them was
    /// either prepared in advance and never used, or its first batch is torn. Those of the
    /// configured size become spares, and the others are deleted.
    fn retire_segments_after(
        &mut self,
        kept: &Stretch,
        segment_bytes: u64,
    ) -> Result<(), StorageError> {
        while let Some(segment) = self.pop_segment_after(Some(kept)) {
            let Listing { dir, spares, .. } = &mut self.listing;
            let spare = (segment.size()? == segment_bytes).then(|| new_spare_path(dir, spares));
            retire_segment(self.files, dir, &segment, spare.as_deref())?;
            spares.extend(spare);
        }
        Ok(())
    }

    /// Removes the spares that exceed the total size limit.
    fn remove_excess_spares(&mut self, options: &WalOptions) -> Result<(), StorageError> {
        let Listing { segments, spares, .. } = &mut self.listing;
        let used_bytes: u64 = segments.iter().map(|segment| segment.header.file_size).sum();
        let max_spares =
            options.max_total_bytes().saturating_sub(used_bytes) / options.segment_bytes;
        for spare in spares.drain(spares.len().min(max_spares as usize)..) {
            self.disk.remove(&spare).context("remove", &spare)?;
        }
        Ok(())
    }

    /// Persists everything that was replayed. The bytes after the last durable watermark are
    /// written again first: if an fsync failed before the restart, the kernel has marked their
    /// pages as clean, and another fsync alone would skip them.
    fn persist_tail(&self, kept: &Stretch) -> Result<(), StorageError> {
        let segment = &kept.segment;
        let file = segment.file()?;
        let segment_start = Position::new(segment.sequence(), DATA_START);
        let mut offset = kept.watermark.max(segment_start).offset;
        let mut reader = SegmentReader::new(Arc::clone(segment));
        while offset < kept.offset {
            let bytes = reader.slice(offset, (kept.offset - offset).min(ZEROS.len() as u64))?;
            file.write_at(offset, bytes).context("write", &segment.path)?;
            offset += bytes.len() as u64;
        }
        self.sync_dir()?;
        // `END` is durable now, so mark the segment: from now on, a missing `END` is a data loss.
        if !segment.has_end_marker()? {
            file.write_at(SEGMENT_HEADER_BYTES as u64, &END_MAGIC)
                .context("write", &segment.path)?;
        }
        file.sync_data().context("fsync", &segment.path)
    }
}
