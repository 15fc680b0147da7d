//! The read-only part of recovery: replays the log, distinguishes a torn tail from corruption, and
//! decides which part of a corrupt log to keep.
//!
//! A *stretch* is a sequence of batches whose checksums form an unbroken chain. An intact log is
//! one stretch. After corruption, replay resumes at the next valid batch as a new stretch, which
//! knows only the entries that were appended in it. A stretch is *usable* if every earlier entry
//! has been compacted or is covered by a snapshot. Recovery keeps the last usable stretch, and has
//! lost nothing if that stretch reaches the end of the log.

use std::sync::Arc;

use jraft_spi::storage::StorageError;

use super::format::{ALIGN, BATCH_HEADER_BYTES, DATA_START, Position};
use super::listing::Listing;
use super::replay::{Replay, ScannedRecord, decode_link};
use super::scan::{Batch, NO_BATCH, SegmentReader, TailScan};
use super::segment::{Segment, corruption_error};

/// The result of [`verify`].
#[derive(Default)]
pub(super) struct Verdict {
    /// The part of the log to keep. `None` if the log is new, or if no part of it is usable.
    pub(super) kept: Option<Stretch>,
    /// Set if durable records after `kept` are lost. Names the file and the problem.
    pub(super) data_loss: Option<String>,
    /// Describes corruption before `kept`, which affects no needed entry.
    pub(super) harmless_corruption: Option<String>,
}

/// A replayed stretch.
pub(super) struct Stretch {
    pub(super) replay: Replay,
    /// The segment in which the stretch ends.
    pub(super) segment: Arc<Segment>,
    /// The offset in `segment` at which the stretch ends.
    pub(super) offset: u64,
    /// The initial value for the checksum of the next record.
    pub(super) chain: u32,
    /// The highest *durable watermark* in the replayed batches. A batch's watermark is the position
    /// up to which the log was durable when the batch was written.
    pub(super) watermark: Position,
    /// Why there is no valid batch at `offset`.
    reason: &'static str,
    /// Whether a later segment starts with a valid batch, but does not continue this stretch.
    has_broken_link: bool,
    /// The result of [`Self::scan_tail`], once it has been called.
    tail: Option<TailScan>,
}

/// Replays the segments in `listing`. `recorded_end` is the position in `END`, or zero if that is
/// unknown. A snapshot covers the entries up to `snapshot_index`.
pub(super) fn verify(
    listing: &Listing,
    recorded_end: Position,
    snapshot_index: u64,
) -> Result<Verdict, StorageError> {
    let mut verdict = Verdict::default();
    let Some(oldest) = listing.segments.first() else {
        let sequence = listing.unreadable.keys().next().copied().unwrap_or(recorded_end.segment);
        verdict.data_loss = (sequence > 0).then(|| describe_segment(listing, sequence));
        return Ok(verdict);
    };
    let start = (DATA_START, oldest.checksum_seed);
    let mut stretch = Stretch::replay(listing, oldest, start, Replay::default())?;
    let durable = recorded_end.max(stretch.highest_watermark(listing)?);
    let mut first_corruption = None;
    while let Some(corruption) = stretch.corruption_at_end(listing, recorded_end, durable)? {
        let next = stretch.replay_next(listing)?;
        // This stretch may predate an installed snapshot and conflict with it. If earlier entries
        // are missing, keep the stretch only if it starts at or before the snapshot's last index,
        // so that the node can compare the terms at that index.
        if stretch.replay.has_groups() && stretch.replay.first_after_gap() <= Some(snapshot_index) {
            verdict.kept = Some(stretch);
            verdict.data_loss = Some(corruption.clone());
            verdict.harmless_corruption.clone_from(&first_corruption);
        }
        verdict.data_loss.get_or_insert_with(|| corruption.clone());
        first_corruption.get_or_insert(corruption);
        let Some(next) = next else { return Ok(verdict) };
        stretch = next;
    }
    let first_after_gap = stretch.replay.first_after_gap();
    if (stretch.replay.has_groups() || first_corruption.is_none())
        && first_after_gap <= Some(snapshot_index.saturating_add(1))
    {
        let harmless_corruption = first_corruption;
        return Ok(Verdict { kept: Some(stretch), data_loss: None, harmless_corruption });
    }
    verdict.data_loss.get_or_insert_with(|| {
        let segment = describe_segment(listing, oldest.sequence().saturating_sub(1));
        format!("{segment}; it held entries before index {}", first_after_gap.unwrap_or_default())
    });
    Ok(verdict)
}

/// Describes a segment that could not be replayed.
fn describe_segment(listing: &Listing, sequence: u64) -> String {
    let path = listing.path(sequence);
    let has_header = listing.segments.iter().any(|segment| segment.sequence() == sequence);
    match listing.unreadable.get(&sequence) {
        Some(reason) => format!("{} is corrupt: {reason}", path.display()),
        None if has_header => format!("{} is corrupt: its first batch is invalid", path.display()),
        None => format!("{} is missing", path.display()),
    }
}

impl Stretch {
    /// Replays batches from `offset` of `segment` until one fails verification.
    fn replay(
        listing: &Listing,
        segment: &Arc<Segment>,
        (offset, chain): (u64, u32),
        replay: Replay,
    ) -> Result<Self, StorageError> {
        let mut this = Self {
            replay,
            segment: Arc::clone(segment),
            offset,
            chain,
            watermark: Position::default(),
            reason: NO_BATCH,
            has_broken_link: false,
            tail: None,
        };
        let mut reader = SegmentReader::new(Arc::clone(segment));
        loop {
            this.reason = match reader.read_batch(this.offset, this.chain)? {
                Ok(batch) => {
                    this.replay_batch(&batch, &mut reader)?;
                    continue;
                }
                Err(reason) => reason,
            };
            let Some(next) = this.later_segments(listing).first() else { return Ok(this) };
            reader = SegmentReader::new(Arc::clone(next));
            let Ok(batch) = reader.read_batch(DATA_START, next.checksum_seed)? else {
                return Ok(this);
            };
            // A segment is started only after the previous one is durable, and its first record
            // stores where that one ends.
            let link = match batch.records.first() {
                Some((at, record)) => decode_link(record, reader.record_bytes(*at, record)?),
                None => None,
            };
            if link != Some((this.end(), this.chain)) {
                return Ok(Self { has_broken_link: true, ..this });
            }
            (this.segment, this.offset, this.chain) =
                (Arc::clone(next), DATA_START, next.checksum_seed);
        }
    }

    /// Returns the position at which the stretch ends.
    pub(super) fn end(&self) -> Position {
        Position::new(self.segment.sequence(), self.offset)
    }

    /// Scans the rest of the segment in which the stretch ends.
    pub(super) fn scan_tail(&mut self) -> Result<TailScan, StorageError> {
        let tail = match self.tail {
            Some(tail) => tail,
            None => SegmentReader::new(Arc::clone(&self.segment)).scan_tail(self.offset)?,
        };
        Ok(*self.tail.insert(tail))
    }

    fn later_segments<'a>(&self, listing: &'a Listing) -> &'a [Arc<Segment>] {
        let sequence = self.segment.sequence();
        &listing.segments[listing.segments.partition_point(|other| other.sequence() <= sequence)..]
    }

    fn replay_batch(
        &mut self,
        batch: &Batch,
        reader: &mut SegmentReader,
    ) -> Result<(), StorageError> {
        let segment = &self.segment;
        for (offset, record) in &batch.records {
            let bytes = reader.record_bytes(*offset, record)?;
            let scanned = ScannedRecord { segment, offset: *offset, record, bytes };
            if let Err(reason) = self.replay.apply(&scanned) {
                let (group, index) = self.replay.group_and_next_index();
                return Err(corruption_error(&segment.path, *offset, group, index, reason));
            }
        }
        self.offset = batch.header.end();
        self.chain = batch.chain;
        self.watermark = self.watermark.max(batch.header.durable);
        Ok(())
    }

    /// Returns the highest watermark of any valid batch header in or after this stretch.
    fn highest_watermark(&mut self, listing: &Listing) -> Result<Position, StorageError> {
        let mut watermark = self.scan_tail()?.durable_watermark;
        for segment in self.later_segments(listing) {
            let tail = SegmentReader::new(Arc::clone(segment)).scan_tail(DATA_START)?;
            watermark = watermark.max(tail.durable_watermark);
        }
        Ok(self.watermark.max(watermark.unwrap_or_default()))
    }

    /// Describes the corruption at which the stretch ends. Returns `None` if it ends where the log
    /// does, possibly at a torn tail. The log is known to have been durable up to `durable`.
    fn corruption_at_end(
        &self,
        listing: &Listing,
        recorded_end: Position,
        durable: Position,
    ) -> Result<Option<String>, StorageError> {
        let (end, reason) = (self.end(), self.reason);
        let next = end.segment.saturating_add(1);
        let size = self.segment.size()?;
        // A crash cannot truncate a segment, so a truncation counts as corruption even if it may
        // have removed only batches that are newer than `durable`.
        let is_truncated = size < self.segment.header.file_size
            && (reason != NO_BATCH || size < end.offset + BATCH_HEADER_BYTES as u64);
        let next_has_valid_first_batch = self.has_broken_link
            && self.later_segments(listing).first().is_some_and(|s| s.sequence() == next);
        // `END` is updated to point into a new segment before any write to that segment is
        // acknowledged. Without `END`, an unreadable segment may have held anything.
        let is_next_needed = durable.segment >= next
            || recorded_end == Position::default() && listing.unreadable.contains_key(&next);
        let problem = if is_truncated {
            format!("the file is truncated to {size} bytes")
        } else if is_next_needed && !next_has_valid_first_batch && reason == NO_BATCH {
            return Ok(Some(describe_segment(listing, next)));
        } else if end < durable {
            format!("{reason}, but the log was durable up to {durable}")
        } else if self.has_broken_link || is_next_needed {
            format!("{reason}, and the next segment does not continue this one")
        } else if end.offset == DATA_START && end.segment != 1 {
            // This segment cannot be empty: its predecessors are gone, and they are removed only
            // after it has a durable record.
            format!("{reason} in the oldest segment")
        } else {
            return Ok(None);
        };
        let entry = match self.replay.group_and_next_index() {
            (_, 0) => String::new(),
            (_, index) => format!(" at entry {index}"),
        };
        let path = self.segment.path.display();
        Ok(Some(format!("{path} is corrupt at byte {}{entry}: {problem}", end.offset)))
    }

    /// Replays the stretch that starts at the next valid batch header, if there is one.
    fn replay_next(&self, listing: &Listing) -> Result<Option<Self>, StorageError> {
        let later = self.later_segments(listing).iter().map(|segment| (segment, DATA_START));
        for (segment, start) in [(&self.segment, self.offset + ALIGN)].into_iter().chain(later) {
            if let Some(header) = SegmentReader::new(Arc::clone(segment)).find_header(start)? {
                let start = (header.offset, header.previous_checksum);
                return Self::replay(listing, segment, start, Replay::after_gap()).map(Some);
            }
        }
        Ok(None)
    }
}
