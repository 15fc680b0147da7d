//! Work on old entries: copying them forward, verifying them, and repairing a group whose entries
//! are corrupt.

use std::ops::Range;
use std::sync::Arc;

use jraft_spi::storage::{LogReader, ReadLimit, StorageError};
use jraft_spi::{LogEntry, LogIndex};
use slog::{Logger, error, warn};

use super::reader::GroupReader;
use super::record::{Kind, entry_length};
use super::shared::Shared;
use super::writer::{Writer, ignore_full};
use crate::snapshot::SnapshotDirs;

/// The progress of the work on old entries.
pub(super) struct Maintenance {
    shared: Arc<Shared>,
    snapshots: SnapshotDirs,
    /// The segment whose entries are being copied forward.
    source: Option<u64>,
    /// The groups that may still have entries in `source`.
    source_groups: Vec<u32>,
    /// How many more bytes may be copied. Negative if the last step exceeded the budget.
    copy_budget: i64,
    /// Bytes copied since the previous sync. They do not count as new writes.
    unwritten_copy_bytes: u64,
    scrub_position: ScrubPosition,
    scrub_budget: i64,
    log: Logger,
}

/// Where scrubbing continues. The default is before the first entry of the first group.
#[derive(Default)]
struct ScrubPosition {
    /// The number of a group, which need not exist.
    group: u32,
    /// The entries of that group before this index are verified.
    index: u64,
}

/// The result of [`Maintenance::read`].
#[derive(Default)]
struct Step {
    /// The intact entries, up to the first error.
    entries: Vec<LogEntry>,
    /// The bytes to deduct from the budget.
    cost: i64,
    error: Option<StorageError>,
}

impl Maintenance {
    pub(super) fn new(shared: Arc<Shared>, snapshots: SnapshotDirs, log: Logger) -> Self {
        Self {
            shared,
            snapshots,
            source: None,
            source_groups: Vec::new(),
            copy_budget: 0,
            unwritten_copy_bytes: 0,
            scrub_position: ScrubPosition::default(),
            scrub_budget: 0,
            log,
        }
    }

    /// Copies entries forward in proportion to what the groups have written. The log has just
    /// written `written_bytes`, including earlier copies.
    pub(super) fn copy_after_write(
        &mut self,
        writer: &mut Writer,
        written_bytes: u64,
    ) -> Result<(), StorageError> {
        let copied_bytes = self.unwritten_copy_bytes.min(written_bytes);
        self.unwritten_copy_bytes -= copied_bytes;
        let new_bytes = written_bytes - copied_bytes;
        if writer.is_copying_urgent() {
            // The bound on disk use takes precedence over the latency of writes.
            self.copy_forward(writer, 2 * new_bytes, /* min_read_cost */ 1)
        } else {
            self.copy_forward(writer, new_bytes, MIN_READ_COST)
        }
    }

    /// Copies a fixed amount forward, and retries the segments that an earlier pass had to skip.
    pub(super) fn copy_periodically(&mut self, writer: &mut Writer) -> Result<(), StorageError> {
        if self.source_groups.is_empty() {
            self.source = None;
        }
        let bytes =
            if writer.is_short_of_space() { FULL_DISK_COPY_BYTES } else { PERIODIC_COPY_BYTES };
        self.copy_forward(writer, bytes, MIN_READ_COST)
    }

    /// Buffers about `bytes` of copies from the oldest segments if the log is fragmented, so that a
    /// group that does not compact cannot keep these segments from being recycled.
    fn copy_forward(
        &mut self,
        writer: &mut Writer,
        bytes: u64,
        min_read_cost: usize,
    ) -> Result<(), StorageError> {
        if !writer.is_fragmented() {
            self.source = None;
            self.copy_budget = 0;
            self.source_groups.clear();
            return Ok(());
        }
        self.copy_budget = self.copy_budget.min(0) + bytes.cast_signed();
        while self.copy_budget > 0 {
            if self.source_groups.is_empty() {
                self.advance_source(writer);
            }
            let (Some(source), Some(&number)) = (self.source, self.source_groups.last()) else {
                break;
            };
            let Some((reader, indexes)) = self.first_stretch_in(source, number) else {
                self.source_groups.pop();
                continue;
            };
            let step = self.read(&reader, indexes, self.copy_budget, min_read_cost);
            self.copy_budget -= step.cost;
            // This includes the records of new segments, or else copies would cause more copies.
            let bytes_before = writer.unreported_and_pending_bytes();
            let result = writer.copy(source, number, &step.entries);
            self.unwritten_copy_bytes +=
                writer.unreported_and_pending_bytes().saturating_sub(bytes_before);
            if result.is_err() {
                return ignore_full(result);
            }
            if let Some(error) = step.error
                && !self.repair_if_closed(writer, &reader, error)
            {
                // The entry keeps only this segment in use. A later pass tries again.
                self.source_groups.pop();
            }
        }
        Ok(())
    }

    /// Makes the next segment with live entries the `source`, and finds its groups. Does nothing if
    /// there is no such segment that may be copied. Visits all groups, but only once per segment.
    fn advance_source(&mut self, writer: &Writer) {
        let groups = &self.shared.lock().groups;
        let first_candidate = self.source.map_or(0, |source| source + 1);
        let Some((&source, _)) = groups.live.by_segment.range(first_candidate..).next() else {
            return;
        };
        if source > writer.newest_copy_source() {
            return;
        }
        self.source = Some(source);
        for (&number, group) in &groups.by_number {
            if group.index.stretches().any(|stretch| stretch.segment == source) {
                self.source_groups.push(number);
            }
        }
    }

    /// Returns the reader of a group, and the indexes of its first stretch in `segment`.
    fn first_stretch_in(&self, segment: u64, number: u32) -> Option<(GroupReader, Range<u64>)> {
        let reader = GroupReader::new(&self.shared, number)?;
        let index = &self.shared.lock().groups.by_number[&number].index;
        let stretch = index.stretches().find(|stretch| stretch.segment == segment)?;
        Some((reader, stretch.first..stretch.next))
    }

    /// Removes the corrupt entry that `error` names, unless its group is open. Returns whether it
    /// did. The group stays suspect, so its other entries are verified when it is opened.
    fn repair_if_closed(
        &self,
        writer: &mut Writer,
        reader: &GroupReader,
        error: StorageError,
    ) -> bool {
        let is_open = self.shared.lock().groups.by_number[&reader.group].is_open;
        if is_open {
            return false;
        }
        let Ok(corrupt) = into_corrupt_entry(error) else { return false };
        let result = self.remove_corrupt_entry(writer, reader, corrupt);
        if let Err(error) = &result {
            warn!(self.log, "cannot repair the log"; "group" => %reader.name, "error" => %error);
        }
        result.is_ok()
    }

    /// Reads and verifies a prefix of `indexes` that costs about `budget`, up to one [`STEP`].
    /// Each disk read costs the size of its entries, but at least `min_read_cost`.
    fn read(
        &self,
        reader: &GroupReader,
        indexes: Range<u64>,
        budget: i64,
        min_read_cost: usize,
    ) -> Step {
        let suspect_index = self.shared.lock().groups.by_number[&reader.group].state.suspect_index;
        let mut step = Step::default();
        while step.cost < budget.min(STEP.bytes as i64) && step.error.is_none() {
            let count = step.entries.len();
            let next = indexes.start + count as u64;
            let location = self.shared.lock().groups.by_number[&reader.group].index.locate(next);
            let Some(location) = location.filter(|_| next < indexes.end) else { break };
            // The entries of one mark take one read.
            let entries = (location.end_index.min(indexes.end) - next) as usize;
            let limit = ReadLimit { entries, ..STEP };
            step.error = reader.read(LogIndex(next), limit, &mut step.entries).err();
            let bytes: usize = step.entries[count..].iter().map(entry_length).sum();
            step.cost += bytes.max(min_read_cost) as i64;
        }
        if let Some(error) = &step.error
            && !is_known_corruption(error, suspect_index)
        {
            error!(self.log, "cannot read old log entries";
                "group" => %reader.name, "error" => %error);
        }
        step
    }

    /// Verifies a share of the live entries, such that one call per second verifies all of them in
    /// a day. That takes longer if they are small and scattered.
    pub(super) fn scrub(&mut self) {
        let live_bytes = self.shared.lock().groups.live.total;
        self.scrub_budget = self.scrub_budget.min(0) + live_bytes.div_ceil(SCRUB_CALLS) as i64;
        while self.scrub_budget > 0 {
            let Some((reader, first)) = self.next_scrub_position() else { break };
            let step = self.read(&reader, first..u64::MAX, self.scrub_budget, MIN_READ_COST);
            self.scrub_budget -= step.cost;
            self.scrub_position = match step.error {
                None => {
                    ScrubPosition { group: reader.group, index: first + step.entries.len() as u64 }
                }
                Some(_) => ScrubPosition { group: reader.group + 1, index: 0 },
            };
        }
    }

    /// Returns the next entry to scrub. After the last one it returns `None`, and starts over.
    fn next_scrub_position(&mut self) -> Option<(GroupReader, u64)> {
        let position = std::mem::take(&mut self.scrub_position);
        let state = self.shared.lock();
        let (number, first) =
            state.groups.by_number.range(position.group..).find_map(|(&number, group)| {
                let range = group.index.range();
                let mut first = range.start.max(group.state.suspect_index.saturating_add(1));
                if number == position.group {
                    first = first.max(position.index);
                }
                range.contains(&first).then_some((number, first))
            })?;
        drop(state);
        Some((GroupReader::new(&self.shared, number)?, first))
    }

    /// Verifies all entries of a closed group, and removes the corrupt ones.
    pub(super) fn repair(
        &self,
        writer: &mut Writer,
        reader: &GroupReader,
    ) -> Result<(), StorageError> {
        let first_index = || self.shared.lock().groups.by_number[&reader.group].index.range().start;
        let mut next = first_index();
        while let Some(corrupt) = find_corrupt_entry(reader, next)? {
            let index = corrupt.index;
            self.remove_corrupt_entry(writer, reader, corrupt)?;
            next = index.max(first_index());
        }
        if self.shared.lock().groups.by_number[&reader.group].state.suspect_index == 0 {
            return Ok(());
        }
        writer.update_group(reader.group, |state| state.suspect_index = 0)
    }

    /// Compacts a closed group's log past a corrupt entry if the group's snapshot covers it.
    /// Otherwise records a data loss, and truncates the log before the entry.
    fn remove_corrupt_entry(
        &self,
        writer: &mut Writer,
        reader: &GroupReader,
        CorruptEntry { index, reason }: CorruptEntry,
    ) -> Result<(), StorageError> {
        let number = reader.group;
        let name = &reader.name;
        let (range, has_lost_data) = {
            let group = &self.shared.lock().groups.by_number[&number];
            (group.index.range(), group.state.data_loss.is_some())
        };
        let snapshot_index = self.snapshots.newest_index(number, name)?.0;
        // After a data loss the log may predate the snapshot and conflict with it. It must then not
        // appear to continue the snapshot.
        if (index..range.end).contains(&snapshot_index) && !has_lost_data {
            warn!(self.log, "removing corrupt log entries that a snapshot covers";
                "group" => %name, "reason" => reason);
            return writer.truncate(number, Kind::TruncatePrefix, snapshot_index + 1);
        }
        error!(self.log, "the log has lost durable entries"; "group" => %name, "reason" => &reason);
        self.preserve_segments(number, index);
        // The loss must precede the truncation in the log, which removes the evidence.
        writer.update_group(number, |state| {
            state.data_loss.get_or_insert(reason);
        })?;
        writer.truncate(number, Kind::TruncateSuffix, index - 1)
    }

    /// Keeps the segments with the group's entries from `index` on from being recycled. They may
    /// hold the only copy of these entries.
    fn preserve_segments(&self, number: u32, index: u64) {
        let state = self.shared.lock();
        for stretch in state.groups.by_number[&number].index.stretches() {
            if stretch.next > index
                && let Some(segment) = state.segments.get(&stretch.segment)
            {
                segment.preserve();
            }
        }
    }
}

/// An entry that has failed verification.
struct CorruptEntry {
    index: u64,
    /// Names the file and the problem.
    reason: String,
}

/// Returns whether `error` is about an entry that the group's `suspect_index` already covers.
fn is_known_corruption(error: &StorageError, suspect_index: u64) -> bool {
    matches!(error, StorageError::Corrupt { index, .. } if index.0 <= suspect_index)
}

/// Returns the first corrupt entry from `next` on.
fn find_corrupt_entry(
    reader: &GroupReader,
    mut next: u64,
) -> Result<Option<CorruptEntry>, StorageError> {
    loop {
        let mut entries = Vec::new();
        match reader.read(LogIndex(next), STEP, &mut entries) {
            Ok(()) if entries.is_empty() => return Ok(None),
            Ok(()) => next += entries.len() as u64,
            Err(error) => return into_corrupt_entry(error).map(Some),
        }
    }
}

/// Returns the corrupt entry that `error` names, or else `error`.
fn into_corrupt_entry(error: StorageError) -> Result<CorruptEntry, StorageError> {
    let StorageError::Corrupt { file, index, reason, .. } = error else { return Err(error) };
    let reason = format!("{} is corrupt at entry {index}: {reason}", file.display());
    Ok(CorruptEntry { index: index.0, reason })
}

/// The size of one step. It is small because the log is not written meanwhile, and the entries of a
/// group can be scattered.
const STEP: ReadLimit = ReadLimit { entries: 512, bytes: 64 << 10 };
/// The minimum cost of a read, in bytes: the disk reads at least a page, however small the entry.
const MIN_READ_COST: usize = 4 << 10;
/// Bytes that one call of [`Maintenance::copy_periodically`] copies.
const PERIODIC_COPY_BYTES: u64 = 256 << 10;
/// Replaces [`PERIODIC_COPY_BYTES`] on a full disk, where all writes wait for the copies.
const FULL_DISK_COPY_BYTES: u64 = 32 << 20;
/// The number of calls of [`Maintenance::scrub`] in which all entries are verified once.
const SCRUB_CALLS: u64 = 24 * 60 * 60;
