//! Crash recovery: verifies and replays the log from its oldest segment, and distinguishes a torn
//! tail from corruption.

use std::collections::VecDeque;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use jraft_spi::storage::StorageError;
use slog::{Logger, info, warn};

use super::WalOptions;
use super::file_cache::FileCache;
use super::format::{DATA_START, Position};
use super::pool::{SPARE_SUFFIX, ZEROS, new_spare_path, retire_segment};
use super::replay::{Replay, ScannedRecord, decode_link};
use super::scan::{Batch, SegmentReader, TailScan};
use super::segment::{Segment, corruption_error};
use crate::disk::{Context, Disk};

/// The recovered state. All of it is durable.
pub(super) struct Recovery {
    pub(super) replay: Replay,
    /// The segments, oldest first. Appends continue in the last one. Empty if the directory is new.
    pub(super) segments: VecDeque<Arc<Segment>>,
    /// Files that are not part of the log and can be reused as segments.
    pub(super) spares: Vec<PathBuf>,
    /// The end of the log.
    pub(super) end: Position,
    /// The initial value for the next record's checksum. Checksums are chained from record to
    /// record.
    pub(super) chain: u32,
}

/// The state of a recovery in progress.
struct Scan<'a> {
    disk: &'a dyn Disk,
    files: &'a FileCache,
    dir: &'a Path,
    segments: Vec<Arc<Segment>>,
    replay: Replay,
    /// Index into `segments` of the segment being read.
    current: usize,
    offset: u64,
    /// The initial value for the next record's checksum, as in [`Recovery::chain`].
    chain: u32,
    /// The highest *durable watermark* in the batches replayed so far. A batch's watermark is the
    /// position up to which the log was durable when the batch was written.
    durable: Position,
    log: &'a Logger,
}

/// Recovers the log in `dir`.
pub(super) fn recover(
    files: &Arc<FileCache>,
    dir: &Path,
    options: &WalOptions,
    log: &Logger,
) -> Result<Recovery, StorageError> {
    let (segments, mut spares) = list_files(files, dir, options)?;
    let Some(first) = segments.first() else {
        let replay = Replay::default();
        let segments = VecDeque::new();
        let end = Position::default();
        return Ok(Recovery { replay, segments, spares, end, chain: 0 });
    };
    let chain = first.checksum_seed;
    let durable = Position::default();
    let replay = Replay::default();
    let current = 0;
    let offset = DATA_START;
    let disk = &*files.disk;
    let mut scan =
        Scan { disk, files, dir, segments, replay, current, offset, chain, durable, log };
    let reason = scan.replay_all()?;
    scan.check_end_and_zero_torn_tail(reason)?;
    scan.retire_unused_segments(&mut spares, options.segment_bytes)?;
    scan.remove_excess_spares(&mut spares, options)?;
    scan.persist_tail()?;
    let end = scan.position();
    info!(log, "log recovered"; "segments" => scan.segments.len(), "end" => %end);
    let Scan { replay, segments, chain, .. } = scan;
    Ok(Recovery { replay, segments: segments.into(), spares, end, chain })
}

/// Opens all segments in order, checking for gaps, and collects the spare files. Removes unusable
/// spares, and fails if the directory contains an unknown file.
fn list_files(
    files: &Arc<FileCache>,
    dir: &Path,
    options: &WalOptions,
) -> Result<(Vec<Arc<Segment>>, Vec<PathBuf>), StorageError> {
    let disk = &*files.disk;
    let (mut segments, mut spares): (Vec<Arc<Segment>>, Vec<PathBuf>) = (Vec::new(), Vec::new());
    for name in disk.list(dir).context("list", dir)? {
        let path = dir.join(&name);
        let name = name.to_string_lossy();
        if let Some(sequence) = Segment::parse_name(&name) {
            if let Some(last) = segments.last()
                && last.sequence() + 1 != sequence
            {
                let missing = dir.join(Segment::file_name(last.sequence() + 1));
                return Err(corruption_error(
                    &missing,
                    /* offset */ 0,
                    /* group */ "",
                    /* index */ 0,
                    "segment is missing, but later segments exist",
                ));
            }
            segments.push(Arc::new(Segment::open(files, dir, sequence, options.directory_id)?));
        } else if name == LEGACY_SPARE_NAME {
            disk.remove(&path).context("remove", &path)?;
        } else if name.ends_with(SPARE_SUFFIX) {
            let size = disk.open(&path).and_then(|file| file.size()).context("open", &path)?;
            // A spare of another size was only partially filled, or was created before the segment
            // size option changed.
            if size == options.segment_bytes {
                spares.push(path);
            } else {
                disk.remove(&path).context("remove", &path)?;
            }
        } else if name != LOST_AND_FOUND {
            return Err(StorageError::Other(format!(
                "unexpected file in log directory: {}",
                path.display()
            )));
        }
    }
    Ok((segments, spares))
}

impl Scan<'_> {
    fn segment(&self) -> &Arc<Segment> {
        &self.segments[self.current]
    }

    fn position(&self) -> Position {
        Position::new(self.segment().sequence(), self.offset)
    }

    /// Replays batches until one fails verification, and returns the reason for that failure.
    fn replay_all(&mut self) -> Result<&'static str, StorageError> {
        let mut reader = SegmentReader::new(Arc::clone(self.segment()));
        loop {
            let reason = match reader.read_batch(self.offset, self.chain)? {
                Ok(batch) => {
                    self.replay_batch(&batch, &mut reader)?;
                    continue;
                }
                Err(reason) => reason,
            };
            let Some(next) = self.segments.get(self.current + 1).cloned() else {
                return Ok(reason);
            };
            let mut next_reader = SegmentReader::new(Arc::clone(&next));
            let Ok(batch) = next_reader.read_batch(DATA_START, next.checksum_seed)? else {
                return Ok(reason);
            };
            self.check_link(&batch, &mut next_reader, reason)?;
            (self.current, self.offset, self.chain) =
                (self.current + 1, DATA_START, next.checksum_seed);
            reader = next_reader;
        }
    }

    fn replay_batch(
        &mut self,
        batch: &Batch,
        reader: &mut SegmentReader,
    ) -> Result<(), StorageError> {
        let segment = Arc::clone(self.segment());
        for (offset, record) in &batch.records {
            let bytes = reader.record_bytes(*offset, record)?;
            let scanned = ScannedRecord { segment: &segment, offset: *offset, record, bytes };
            if let Err(reason) = self.replay.apply(&scanned) {
                return Err(self.corruption_error(*offset, reason));
            }
        }
        self.offset = batch.header.end();
        self.chain = batch.chain;
        self.durable = self.durable.max(batch.header.durable);
        Ok(())
    }

    /// Checks that replay of the current segment stopped at that segment's true end. The first
    /// record of the next segment, its *link record*, stores that position. A segment is started
    /// only after the previous one is durable, so a mismatch is corruption.
    fn check_link(
        &self,
        first: &Batch,
        reader: &mut SegmentReader,
        reason: &str,
    ) -> Result<(), StorageError> {
        let link = match first.records.first() {
            Some((offset, record)) => decode_link(record, reader.record_bytes(*offset, record)?),
            None => None,
        };
        if link == Some((self.position(), self.chain)) {
            return Ok(());
        }
        let expected_end =
            link.map_or_else(|| "unknown".to_owned(), |(position, _)| position.to_string());
        Err(self.corruption_error(
            self.offset,
            format!("{reason}; according to the next segment, this one ends at {expected_end}"),
        ))
    }

    /// Decides whether replay stopped at corruption or at the end of the log. It is corruption if
    /// any batch has a durable watermark beyond that position. Otherwise, any torn tail is zeroed.
    /// `reason` describes why the batch at that position failed verification.
    fn check_end_and_zero_torn_tail(&mut self, reason: &'static str) -> Result<(), StorageError> {
        let position = self.position();
        let mut watermark = self.durable;
        for segment in &self.segments[self.current + 1..] {
            let tail = SegmentReader::new(Arc::clone(segment)).scan_tail(DATA_START)?;
            watermark = watermark.max(tail.durable_watermark.unwrap_or_default());
        }
        let tail = SegmentReader::new(Arc::clone(self.segment())).scan_tail(self.offset)?;
        watermark = watermark.max(tail.durable_watermark.unwrap_or_default());
        if position < watermark {
            return Err(self.corruption_error(
                self.offset,
                format!("{reason}, but the log was durable up to {watermark}"),
            ));
        }
        if position.offset == DATA_START && position.segment != 1 {
            // No batch was replayed, yet older segments once existed. Older segments are removed
            // only once this segment has a durable record. This segment has therefore lost a
            // durable record.
            return Err(
                self.corruption_error(self.offset, format!("{reason} in the oldest segment"))
            );
        }
        for group in self.replay.groups.values() {
            // `group.index` maps the group's log indexes to positions on disk.
            let first = group.index.first();
            let first_index_on_disk = group.index.first_index_on_disk();
            if first < first_index_on_disk {
                let reason = format!(
                    "entries {first} to {} are missing because older segments were lost",
                    first_index_on_disk - 1
                );
                return Err(self.corruption_error(/* offset */ 0, reason));
            }
        }
        self.zero_torn_tail(&tail)
    }

    /// Overwrites the torn tail, if any, with zeros.
    fn zero_torn_tail(&self, tail: &TailScan) -> Result<(), StorageError> {
        let segment = self.segment();
        // A segment file was either zero-filled at creation (`header.zeroed`) or recycled. A
        // recycled file contains stale bytes from its previous use. They can stay, because they
        // never pass verification. In such a file, only the batches written with this segment's
        // checksum seed must be erased.
        let is_recycled = !segment.header.zeroed;
        let end = if is_recycled { tail.batches_end } else { tail.nonzero_bytes_end };
        if end <= self.offset {
            return Ok(());
        }
        let file = segment.file()?;
        let mut offset = self.offset;
        while offset < end {
            let chunk = (end - offset).min(ZEROS.len() as u64);
            file.write_at(offset, &ZEROS[..chunk as usize]).context("write", &segment.path)?;
            offset += chunk;
        }
        warn!(self.log, "discarded torn tail of the log, which was never durable";
            "file" => %segment.path.display(), "offset" => self.offset, "bytes" => end - self.offset);
        Ok(())
    }

    /// Retires (removes from the log) the segments after the end of the log. Each of them was
    /// either prepared in advance and never used, or its first batch is torn. Those of the
    /// configured size become spares, and the others are deleted.
    fn retire_unused_segments(
        &mut self,
        spares: &mut Vec<PathBuf>,
        segment_bytes: u64,
    ) -> Result<(), StorageError> {
        while self.segments.len() > self.current + 1 {
            let segment = self.segments.pop().expect("a later segment exists");
            let spare = (segment.header.file_size == segment_bytes)
                .then(|| new_spare_path(self.dir, spares));
            retire_segment(self.files, self.dir, &segment, spare.as_deref())?;
            spares.extend(spare);
        }
        Ok(())
    }

    /// Removes the spares that exceed the total size limit.
    fn remove_excess_spares(
        &self,
        spares: &mut Vec<PathBuf>,
        options: &WalOptions,
    ) -> Result<(), StorageError> {
        let used_bytes: u64 = self.segments.iter().map(|segment| segment.header.file_size).sum();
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
    fn persist_tail(&self) -> Result<(), StorageError> {
        let segment = self.segment();
        let file = segment.file()?;
        let durable_offset =
            if self.durable.segment == segment.sequence() { self.durable.offset } else { 0 };
        let mut offset = durable_offset.max(DATA_START);
        let mut reader = SegmentReader::new(Arc::clone(segment));
        while offset < self.offset {
            let bytes = reader.slice(offset, (self.offset - offset).min(ZEROS.len() as u64))?;
            file.write_at(offset, bytes).context("write", &segment.path)?;
            offset += bytes.len() as u64;
        }
        file.sync_data().context("fsync", &segment.path)?;
        self.disk.sync_dir(self.dir).context("fsync", self.dir)
    }

    fn corruption_error(&self, offset: u64, reason: impl Into<String>) -> StorageError {
        let (group, index) = self.replay.group_and_next_index();
        corruption_error(&self.segment().path, offset, group, index, reason)
    }
}

/// A directory that exists if the log directory is the root of a dedicated file system.
const LOST_AND_FOUND: &str = "lost+found";
/// Earlier versions preallocated a segment under this name.
const LEGACY_SPARE_NAME: &str = "next.new";
