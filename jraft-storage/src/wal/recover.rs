//! Recovery: makes the files match the part of the log that [`verify`] has decided to keep.
//!
//! A data loss is persisted in `END` before any segment is changed. If the repair is interrupted,
//! the next recovery therefore still reports the loss, although the evidence may be gone. The test
//! `crash_during_repair_keeps_loss_and_prefix` checks this.

use std::collections::VecDeque;
use std::ops::Range;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use jraft_spi::storage::{DATA_LOSS_REMEDY, StorageError};
use slog::{Logger, error, info, warn};

use super::WalOptions;
use super::end::{EndFile, EndRecord, EndState};
use super::file_cache::FileCache;
use super::format::{DATA_START, Position};
use super::listing::{Listing, PARTIAL_COPY_NAME, Source};
use super::names::{GROUPS, Names};
use super::pool::{
    ZEROS, create_spare, min_unused_files, new_spare_path, retire_segment, write_zeros,
};
use super::replay::Replay;
use super::scan::{SegmentReader, TailScan};
use super::segment::{Segment, set_aside_path};
use super::verify::{Verdict, verify};
use crate::disk::{Context, Disk};

/// The recovered state. All of it is durable.
pub(super) struct Recovery {
    /// The state at the end of the log.
    pub(super) replay: Replay,
    /// The segments, oldest first. Appends continue in the last one.
    pub(super) segments: VecDeque<Arc<Segment>>,
    /// Files that are not part of the log and can be reused as segments.
    pub(super) spares: Vec<PathBuf>,
    /// The bytes after the end of the log that must be erased before it is written again.
    pub(super) torn_tail: Option<Range<u64>>,
    /// Describes a loss that may affect any group. It stays in `END` until the caller clears it.
    pub(super) data_loss: Option<String>,
}

/// The state of a recovery in progress.
struct Repair<'a> {
    disk: &'a dyn Disk,
    files: &'a FileCache,
    listing: Listing,
    /// The state at the end of the intact log.
    kept: &'a Replay,
    log: &'a Logger,
}

/// Recovers the log whose files are in `listing`, and records any data loss in `end`. `end_state`
/// and `names` are what was read from `END` and `GROUPS`.
pub(super) fn recover(
    files: &FileCache,
    listing: Listing,
    options: &WalOptions,
    end: &EndFile,
    end_state: EndState,
    names: Option<&Names>,
    log: &Logger,
) -> Result<Recovery, StorageError> {
    let path = end.path().display();
    let (recorded, end_loss) = match end_state {
        EndState::Valid(record) => (record, None),
        EndState::Corrupt => {
            (EndRecord::default(), Some(format!("{path} is corrupt: no valid slot")))
        }
        EndState::Missing => (EndRecord::default(), Some(format!("{path} is missing"))),
    };
    let EndRecord { durable, data_loss: earlier_loss } = recorded;
    let Verdict { replay, tail, last_used_segment, data_loss: new_loss } =
        verify(&listing, durable, names)?;
    let is_corrupt = new_loss.is_some();
    let is_resumed = earlier_loss.is_some();
    let data_loss = earlier_loss.or(new_loss).or(end_loss);
    check_names(&replay, data_loss.as_deref().filter(|_| names.is_none()))?;

    let mut repair = Repair { disk: &*files.disk, files, listing, kept: &replay, log };
    if let Some(reason) = &data_loss {
        error!(log, "the log may have lost durable entries"; "reason" => reason);
        if is_corrupt && !is_resumed {
            repair.remove_files_of_earlier_repair()?;
        }
        end.store(EndRecord { durable, data_loss: data_loss.clone() })?;
    }
    if is_corrupt {
        repair.retire_segments_after(last_used_segment, options.segment_bytes)?;
        repair.set_aside_newest_segments(options.segment_bytes)?;
    }
    repair.remove_segments_with_invalid_header(data_loss.is_some())?;
    let torn_tail = repair.zero_tail(&tail, is_corrupt)?;
    repair.retire_segments_after(replay.segment.sequence(), options.segment_bytes)?;
    repair.remove_excess_spares(options)?;
    if repair.listing.source == Source::PageCache {
        repair.rewrite_tail()?;
    }
    repair.sync_dir()?;
    replay.segment.file()?.sync_data().context("fsync", &replay.segment.path)?;

    let Listing { segments, spares, .. } = repair.listing;
    info!(log, "log recovered"; "segments" => segments.len(), "end" => %replay.end(),
        "groups" => replay.groups.by_number.len());
    Ok(Recovery { replay, segments: segments.into(), spares, torn_tail, data_loss })
}

/// Fails if a stored group could be mistaken for a new one. `unbounded_loss` is a data loss for all
/// groups while `GROUPS` is lost too.
fn check_names(replay: &Replay, unbounded_loss: Option<&str>) -> Result<(), StorageError> {
    let mut groups = replay.groups.by_number.iter();
    let unnamed =
        groups.find(|(number, group)| group.state.name == replay.placeholder_name(**number));
    let own_loss = unnamed.and_then(|(_, group)| group.state.data_loss.as_deref());
    let Some(reason) = unbounded_loss.or(own_loss) else { return Ok(()) };
    Err(StorageError::Other(format!(
        "the log may have lost the names of its groups ({reason}), and {GROUPS} is missing, \
         corrupt or outdated: {DATA_LOSS_REMEDY}"
    )))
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

    /// Copies the segment in which the intact log ends to `*.corrupt`, and renames the later ones
    /// likewise. They may hold the only copy of some entries.
    fn set_aside_newest_segments(&mut self, segment_bytes: u64) -> Result<(), StorageError> {
        // Recording the loss may need another segment. That takes precedence over the copy.
        if self.listing.spares.is_empty() && self.kept.offset > segment_bytes / 2 {
            self.create_spare_unless_full(segment_bytes)?;
        }
        self.copy_unless_full(&self.kept.segment)?;
        while let Some(segment) = self.pop_segment_after(self.kept.segment.sequence()) {
            segment.mark_retired();
            self.set_aside(segment.sequence())?;
        }
        self.sync_dir()
    }

    fn create_spare_unless_full(&mut self, bytes: u64) -> Result<(), StorageError> {
        let path = new_spare_path(&self.listing.dir, &self.listing.spares);
        let result = create_spare(self.disk, &path).and_then(|file| write_zeros(&*file, 0, bytes));
        match result.context_or_disk_full("preallocate", &path) {
            Ok(()) => self.listing.spares.push(path),
            // The file does not exist if its creation failed.
            Err(error) if error.is_full() => drop(self.disk.remove(&path)),
            Err(error) => return Err(error),
        }
        Ok(())
    }

    fn set_aside(&self, sequence: u64) -> Result<(), StorageError> {
        let from = self.listing.path(sequence);
        self.disk.rename(&from, &set_aside_path(&from)).context_or_disk_full("rename", &from)
    }

    /// Sets aside a copy of `segment`, unless an interrupted repair has already done so. The copy
    /// is only for inspection, so it is omitted if the disk is full.
    fn copy_unless_full(&self, segment: &Arc<Segment>) -> Result<(), StorageError> {
        let to = &set_aside_path(&segment.path);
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

    /// Removes the segments with a corrupt header. Sets aside those that may have live entries.
    fn remove_segments_with_invalid_header(&self, has_lost_data: bool) -> Result<(), StorageError> {
        for (&sequence, reason) in &self.listing.invalid_headers {
            let path = self.listing.path(sequence);
            warn!(self.log, "removing a corrupt segment from the log";
                "file" => %path.display(), "reason" => %reason);
            if has_lost_data || self.kept.listed_segments.contains(&sequence) {
                self.set_aside(sequence)?;
            } else {
                self.disk.remove(&path).context("remove", &path)?;
            }
        }
        Ok(())
    }

    /// Overwrites with zeros whatever follows the intact log in its segment, and restores the size
    /// of a truncated file. Returns the range of a torn tail if the disk is too full for that.
    fn zero_tail(
        &self,
        tail: &TailScan,
        is_corrupt: bool,
    ) -> Result<Option<Range<u64>>, StorageError> {
        let kept = self.kept;
        let segment = &kept.segment;
        // A segment file was either zero-filled at creation (`header.zeroed`) or recycled. A
        // recycled file contains stale bytes from its previous use. They can stay, because they
        // never pass verification. In such a file, only the batches written with this segment's
        // checksum seed must be erased.
        let is_recycled = !segment.header.zeroed;
        let end = if is_recycled { tail.batches_end } else { tail.nonzero_bytes_end };
        let size = segment.size()?;
        let torn_tail = kept.offset..end.min(size);
        let unerased = match segment.erase(torn_tail.clone()) {
            Err(error) if error.is_full() && !is_corrupt => Some(torn_tail),
            result => result.map(|()| None)?,
        };
        segment.erase(size..segment.header.file_size)?;
        if end > kept.offset && !is_corrupt {
            warn!(self.log, "discarded torn tail of the log, which was never durable";
                "file" => %segment.path.display(), "offset" => kept.offset,
                "bytes" => end - kept.offset);
        }
        Ok(unerased)
    }

    /// Removes and returns the newest segment, if it is after both `last` and the intact log.
    fn pop_segment_after(&mut self, last: u64) -> Option<Arc<Segment>> {
        let last = last.max(self.kept.segment.sequence());
        self.listing.segments.pop_if(|segment| segment.sequence() > last)
    }

    /// Retires (removes from the log) the segments after `last`. Each of them was either prepared
    /// in advance and never used, or its first batch is torn. Those of the configured size become
    /// spares, unless there is no space for the new name. The others are deleted.
    fn retire_segments_after(&mut self, last: u64, segment_bytes: u64) -> Result<(), StorageError> {
        while let Some(segment) = self.pop_segment_after(last) {
            let Listing { dir, spares, .. } = &mut self.listing;
            let spare = (segment.size()? == segment_bytes).then(|| new_spare_path(dir, spares));
            match retire_segment(self.files, dir, &segment, spare.as_deref()) {
                Ok(()) => spares.extend(spare),
                Err(error) if error.is_full() => {
                    retire_segment(self.files, dir, &segment, /* spare */ None)?;
                }
                Err(error) => return Err(error),
            }
        }
        Ok(())
    }

    /// Removes the spares that exceed the total size limit, except those that are always kept.
    fn remove_excess_spares(&mut self, options: &WalOptions) -> Result<(), StorageError> {
        let Listing { segments, spares, .. } = &mut self.listing;
        let used_bytes: u64 = segments.iter().map(|segment| segment.header.file_size).sum();
        let max_spares =
            options.max_total_bytes().saturating_sub(used_bytes) / options.segment_bytes;
        let kept = min_unused_files(self.kept.groups.by_number.len()).max(max_spares as usize);
        for spare in spares.drain(spares.len().min(kept)..) {
            self.disk.remove(&spare).context("remove", &spare)?;
        }
        Ok(())
    }

    /// Writes the bytes after the last durable watermark again. If an fsync failed before the
    /// restart, the kernel has marked their pages as clean, and another fsync would skip them.
    fn rewrite_tail(&self) -> Result<(), StorageError> {
        let kept = self.kept;
        let segment = &kept.segment;
        let file = segment.file()?;
        let segment_start = Position::new(segment.sequence(), DATA_START);
        let start = kept.watermark.clamp(segment_start, kept.end()).offset;
        for offset in (start..kept.offset).step_by(ZEROS.len()) {
            // `Segment::read_at` would replace a page that has become unreadable since the replay.
            let mut bytes = vec![0; ZEROS.len().min((kept.offset - offset) as usize)];
            file.read_at(offset, &mut bytes).context("read", &segment.path)?;
            file.write_at(offset, &bytes).context_or_disk_full("write", &segment.path)?;
        }
        Ok(())
    }
}
