//! Work on old entries: copying them forward, verifying them, and repairing a group whose entries
//! are corrupt.

use std::sync::Arc;

use jraft_spi::entity::{GroupId, LogEntry, LogIndex};
use jraft_spi::storage::{LogReader, ReadLimit, StorageError};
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
    /// The segment whose entries are being copied forward, or 0.
    source: u64,
    /// The groups that may still have entries in `source`.
    source_groups: Vec<u32>,
    /// How many more bytes may be copied. Negative if the last step exceeded the budget.
    copy_budget: i64,
    /// Bytes copied since the previous sync. They do not count as new writes.
    unwritten_copy_bytes: u64,
    /// The group number and the index of the next entry to scrub.
    scrub_position: (u32, u64),
    scrub_budget: i64,
    /// The corrupt entries of open groups that have not been reported yet, at most one per group.
    corrupt_entries: Vec<(GroupId, LogIndex)>,
    log: Logger,
}

impl Maintenance {
    pub(super) fn new(shared: Arc<Shared>, snapshots: SnapshotDirs, log: Logger) -> Self {
        Self {
            shared,
            snapshots,
            source: 0,
            source_groups: Vec::new(),
            copy_budget: 0,
            unwritten_copy_bytes: 0,
            scrub_position: (0, 0),
            scrub_budget: 0,
            corrupt_entries: Vec::new(),
            log,
        }
    }

    /// Copies as many bytes forward as the groups have written. The log has just written
    /// `written_bytes`, including earlier copies.
    pub(super) fn copy_after_write(
        &mut self,
        writer: &mut Writer,
        written_bytes: u64,
    ) -> Result<(), StorageError> {
        let copied_bytes = self.unwritten_copy_bytes.min(written_bytes);
        self.unwritten_copy_bytes -= copied_bytes;
        self.copy_forward(writer, written_bytes - copied_bytes)
    }

    /// Copies a fixed amount forward, and retries the segments that an earlier pass had to skip.
    pub(super) fn copy_periodically(&mut self, writer: &mut Writer) -> Result<(), StorageError> {
        if self.source_groups.is_empty() {
            self.source = 0;
        }
        self.copy_forward(writer, PERIODIC_COPY_BYTES)
    }

    /// Buffers about `bytes` of copies from the oldest segments if the log is fragmented, so that a
    /// group that does not compact cannot keep these segments from being recycled.
    fn copy_forward(&mut self, writer: &mut Writer, bytes: u64) -> Result<(), StorageError> {
        if !writer.is_fragmented() {
            (self.source, self.copy_budget) = (0, 0);
            self.source_groups.clear();
            return Ok(());
        }
        self.copy_budget = self.copy_budget.min(0) + bytes.cast_signed();
        while self.copy_budget > 0 {
            let Some(number) = self.next_source_group(writer) else { break };
            let Some(entries) = self.read_from_source(writer, number) else {
                self.source_groups.pop();
                continue;
            };
            let bytes: usize = entries.iter().map(entry_length).sum();
            self.copy_budget -= bytes as i64;
            self.unwritten_copy_bytes += bytes as u64;
            if let Err(error) = writer.copy(number, &entries) {
                return ignore_full(Err(error));
            }
        }
        Ok(())
    }

    /// Returns a group that may have entries in `source`, and advances `source` if there is none.
    /// Visits all groups, but only once per segment.
    fn next_source_group(&mut self, writer: &Writer) -> Option<u32> {
        if self.source_groups.is_empty() {
            let groups = &self.shared.lock().groups;
            let next = groups.live.by_segment.range(self.source + 1..).next().map(|(&s, _)| s);
            self.source = next.filter(|&next| next <= writer.newest_copy_source())?;
            let owners = (groups.by_number.iter())
                .filter(|(_, group)| group.index.stretches().any(|s| s.segment == self.source));
            self.source_groups.extend(owners.map(|(&number, _)| number));
        }
        self.source_groups.last().copied()
    }

    /// Reads and verifies the group's first entries in `source`. Returns `None` if there are none,
    /// or if they cannot be read.
    fn read_from_source(&mut self, writer: &mut Writer, number: u32) -> Option<Vec<LogEntry>> {
        let reader = GroupReader::new(&self.shared, number)?;
        if self.is_closed_and_suspect(number)
            && let Err(error) = self.repair(writer, &reader)
        {
            warn!(self.log, "cannot repair the log"; "group" => %reader.name, "error" => %error);
        }
        let (first, count) = {
            let group = &self.shared.lock().groups.by_number[&number];
            let stretch = group.index.stretches().find(|s| s.segment == self.source);
            stretch.filter(|_| !group.is_suspect()).map(|s| (s.first, s.next - s.first))?
        };
        self.read(&reader, first, count).filter(|entries| !entries.is_empty())
    }

    fn is_closed_and_suspect(&self, number: u32) -> bool {
        let group = &self.shared.lock().groups.by_number[&number];
        group.is_suspect() && !group.is_open
    }

    /// Reads up to `count` entries. Logs an error, and remembers a corrupt entry of an open group.
    fn read(&mut self, reader: &GroupReader, first: u64, count: u64) -> Option<Vec<LogEntry>> {
        let limit = ReadLimit { entries: STEP.entries.min(count as usize), ..STEP };
        let mut entries = Vec::new();
        let Err(error) = reader.read(LogIndex(first), limit, &mut entries) else {
            return Some(entries);
        };
        error!(self.log, "cannot read old log entries"; "group" => %reader.name, "error" => %error);
        let groups = &self.shared.lock().groups;
        if let StorageError::Corrupt { index, .. } = error
            && groups.by_number.get(&reader.group).is_some_and(|group| group.is_open)
        {
            self.corrupt_entries.retain(|(name, _)| *name != reader.name);
            self.corrupt_entries.push((reader.name.clone(), index));
        }
        None
    }

    /// Verifies a share of the live entries, such that one call per second verifies all of them in
    /// a day. Returns the corrupt entries of open groups that were found since the previous call.
    pub(super) fn scrub(&mut self) -> Vec<(GroupId, LogIndex)> {
        let live_bytes = self.shared.lock().groups.live.total;
        self.scrub_budget = self.scrub_budget.min(0) + live_bytes.div_ceil(SCRUB_CALLS) as i64;
        while self.scrub_budget > 0 {
            let Some((reader, first)) = self.next_scrub_position() else { break };
            let entries = self.read(&reader, first, u64::MAX).unwrap_or_default();
            self.scrub_budget -= entries.iter().map(entry_length).sum::<usize>().max(1) as i64;
            self.scrub_position = match entries.last() {
                Some(last) => (reader.group, last.id.index.0 + 1),
                None => (reader.group + 1, 0),
            };
        }
        std::mem::take(&mut self.corrupt_entries)
    }

    /// Returns the next entry to scrub. After the last one it returns `None`, and starts over.
    fn next_scrub_position(&mut self) -> Option<(GroupReader, u64)> {
        let (current, next_index) = std::mem::take(&mut self.scrub_position);
        let (number, first) =
            self.shared.lock().groups.by_number.range(current..).find_map(|(&number, group)| {
                let range = group.index.range();
                let first =
                    if number == current { next_index.max(range.start) } else { range.start };
                (range.contains(&first) && !group.is_suspect()).then_some((number, first))
            })?;
        Some((GroupReader::new(&self.shared, number)?, first))
    }

    /// Verifies all entries of a closed group, and removes the corrupt ones.
    ///
    /// Entries that the group's snapshot covers are compacted. Any other corrupt entry is a data
    /// loss, and the log is truncated before it.
    pub(super) fn repair(
        &self,
        writer: &mut Writer,
        reader: &GroupReader,
    ) -> Result<(), StorageError> {
        let (number, name) = (reader.group, &reader.name);
        let (range, has_lost_data) = {
            let group = &self.shared.lock().groups.by_number[&number];
            (group.index.range(), group.state.data_loss.is_some())
        };
        let mut corruption = find_corruption(reader, range.start)?;
        let snapshot_index = self.snapshots.newest_index(number, name)?.0;
        // After a data loss the log may predate the snapshot and conflict with it. It must then not
        // appear to continue the snapshot.
        if let Some((index, reason)) = &corruption
            && (*index..range.end).contains(&snapshot_index)
            && !has_lost_data
        {
            warn!(self.log, "removing corrupt log entries that a snapshot covers";
                "group" => %name, "reason" => reason);
            writer.truncate(number, Kind::TruncatePrefix, snapshot_index + 1)?;
            corruption = find_corruption(reader, snapshot_index + 1)?;
        }
        if let Some((index, reason)) = corruption {
            error!(self.log, "the log has lost durable entries";
                "group" => %name, "reason" => &reason);
            self.preserve_segments(number, index);
            // The loss must precede the truncation in the log, which removes the evidence.
            writer.update_group(number, |state| {
                state.data_loss.get_or_insert(reason);
            })?;
            writer.truncate(number, Kind::TruncateSuffix, index - 1)?;
        }
        writer.update_group(number, |state| state.suspect_index = 0)
    }

    /// Keeps the segments with the group's entries from `index` on from being recycled. They may
    /// hold the only copy of these entries.
    fn preserve_segments(&self, number: u32, index: u64) {
        let state = self.shared.lock();
        let stretches = state.groups.by_number[&number].index.stretches();
        let segments = stretches.filter(|s| s.next > index).map(|s| state.segments.get(&s.segment));
        segments.flatten().for_each(|segment| segment.preserve());
    }
}

/// Returns the index of the first corrupt entry from `next` on, and a description.
fn find_corruption(
    reader: &GroupReader,
    mut next: u64,
) -> Result<Option<(u64, String)>, StorageError> {
    loop {
        let mut entries = Vec::new();
        match reader.read(LogIndex(next), STEP, &mut entries) {
            Ok(()) if entries.is_empty() => return Ok(None),
            Ok(()) => next += entries.len() as u64,
            Err(StorageError::Corrupt { file, index, reason, .. }) => {
                let text = format!("{} is corrupt at entry {index}: {reason}", file.display());
                return Ok(Some((index.0, text)));
            }
            Err(error) => return Err(error),
        }
    }
}

/// The size of one read. It is small because the log is not written meanwhile, and the entries of a
/// group can be scattered.
const STEP: ReadLimit = ReadLimit { entries: 512, bytes: 64 << 10 };
/// Bytes that one call of [`Maintenance::copy_periodically`] copies.
const PERIODIC_COPY_BYTES: u64 = 256 << 10;
/// The number of calls of [`Maintenance::scrub`] in which all entries are verified once.
const SCRUB_CALLS: u64 = 24 * 60 * 60;
