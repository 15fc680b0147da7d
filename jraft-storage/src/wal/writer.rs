//! The write path: buffers records, writes and fsyncs batches, and rolls over to the next segment.
//!
//! Records are buffered in the `tail` of the shared state. A record that is not a log entry is a
//! *control record*: `push_control` takes its fields as `(kind, group), (index, term),
//! (extra, payload)`, where `extra` is a header extension. The meaning of the last four fields
//! depends on the kind.

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;

use jraft_spi::entity::LogEntry;
use jraft_spi::storage::StorageError;
use slog::{Logger, debug};

use super::end::{EndFile, EndRecord};
use super::format::{ALIGN, DATA_START, Position};
use super::index::GroupIndex;
use super::pool::Pool;
use super::record::{Kind, control_length, entry_length};
use super::segment::Segment;
use super::shared::Shared;
use crate::disk::Context;

/// The single writer of a log.
pub(super) struct Writer {
    /// Supplies empty segment files, and takes back those that are no longer needed.
    pool: Arc<Pool>,
    shared: Arc<Shared>,
    /// Segments in use, oldest first. The last one is active.
    segments: VecDeque<Arc<Segment>>,
    /// Group names by group number.
    names: BTreeMap<u32, String>,
    /// Everything before this position has been written to the files.
    written: Position,
    /// Everything before this position has been fsynced.
    durable: Position,
    end_file: Arc<EndFile>,
    /// The newest segment that is known to be durably recorded in `end_file`.
    segment_in_end_file: u64,
    /// The end position and the last checksum of the previous segment. Both are stored in the link
    /// record at the start of the active segment.
    previous_segment_end: (Position, u32),
    /// Bytes written since `run_maintenance` last reported progress to the pool.
    unreported_bytes: u64,
    sync_count: u64,
    log: Logger,
}

/// A truncation or reset of a group's log.
#[derive(Clone, Copy, Debug)]
pub(super) enum Change {
    /// Removes the entries before this index.
    TruncatePrefix(u64),
    /// Removes the entries after this index.
    TruncateSuffix(u64),
    /// Removes all entries. The next entry has this index.
    Reset(u64),
}

impl Writer {
    /// Creates a writer that continues at `end`, in the last of `segments`. Everything before `end`
    /// must be durable, and recorded in `end_file`.
    pub(super) fn new(
        pool: Arc<Pool>,
        shared: Arc<Shared>,
        segments: VecDeque<Arc<Segment>>,
        names: BTreeMap<u32, String>,
        (end, end_file): (Position, Arc<EndFile>),
        log: Logger,
    ) -> Self {
        Self {
            pool,
            shared,
            segments,
            names,
            written: end,
            durable: end,
            end_file,
            segment_in_end_file: end.segment,
            previous_segment_end: (Position::default(), 0),
            unreported_bytes: 0,
            sync_count: 0,
            log,
        }
    }

    /// Adds a group to the log.
    pub(super) fn register_group(
        &mut self,
        group_number: u32,
        name: &str,
    ) -> Result<(), StorageError> {
        self.run_unless_failed(|this| {
            this.names.insert(group_number, name.to_owned());
            // The group's log is empty: its first and next index are both 1.
            this.shared.lock().groups.insert(group_number, GroupIndex::new(1, 1));
            if this.buffer_preamble_if_needed() {
                return Ok(()); // The segment's first records already register every group.
            }
            this.ensure_segment_space(control_length(0, name.len()))?;
            let mut state = this.shared.lock();
            // A `State` record holds the group's first and next index, and its name.
            state.tail.push_control((Kind::State, group_number), (1, 1), (&[], name.as_bytes()));
            Ok(())
        })
    }

    /// Prepares a recovered group for writing. `first` is its first readable entry. If recovery has
    /// skipped corrupt entries before `first`, they are removed durably.
    pub(super) fn resume_group(
        &mut self,
        group_number: u32,
        name: &str,
        first: u64,
    ) -> Result<(), StorageError> {
        self.names.insert(group_number, name.to_owned());
        if self.shared.lock().groups[&group_number].first() < first {
            self.apply_change(group_number, Change::TruncatePrefix(first))?;
            self.sync()?;
        }
        Ok(())
    }

    /// Durably removes the record of a data loss from `END`.
    pub(super) fn clear_data_loss(&mut self) -> Result<(), StorageError> {
        self.run_unless_failed(|this| {
            this.end_file.store(EndRecord { durable: this.durable, data_loss: None })
        })
    }

    /// Buffers `entries`. They are not durable until the next `sync`.
    pub(super) fn append(&mut self, group: u32, entries: &[LogEntry]) -> Result<(), StorageError> {
        self.check_not_failed()?;
        self.check_entries(group, entries)?;
        self.run_unless_failed(|this| {
            this.buffer_preamble_if_needed();
            let mut rest = entries;
            while let Some(first) = rest.first() {
                let length = entry_length(first)?;
                let (count, pending_bytes) = {
                    let mut state = this.shared.lock();
                    (
                        state.buffer_entries(group, rest, MAX_PENDING_BYTES)?,
                        state.tail.pending_bytes(),
                    )
                };
                rest = &rest[count..];
                if pending_bytes >= MAX_PENDING_BYTES {
                    this.write_batch()?;
                } else if count == 0 {
                    this.ensure_segment_space(length)
                        .map_err(|error| with_appended_count(entries.len() - rest.len(), error))?;
                }
            }
            Ok(())
        })
    }

    /// Applies a truncation or reset, and buffers its record unless it has no effect.
    pub(super) fn apply_change(&mut self, group: u32, change: Change) -> Result<(), StorageError> {
        self.check_not_failed()?;
        if let Change::Reset(0 | u64::MAX) = change {
            return Err(StorageError::Other(
                "cannot reset the log to index 0 or the maximum index".into(),
            ));
        }
        self.run_unless_failed(|this| {
            this.buffer_preamble_if_needed();
            // The record has no header extension and no payload.
            this.ensure_segment_space(control_length(0, 0))?;
            let state = &mut *this.shared.lock();
            let group_index = state.groups.get_mut(&group).expect("writer's group is registered");
            let (changed, kind, log_index) = match change {
                Change::TruncatePrefix(first) => {
                    (group_index.truncate_prefix(first), Kind::TruncatePrefix, first)
                }
                Change::TruncateSuffix(last) => {
                    (group_index.truncate_suffix(last), Kind::TruncateSuffix, last)
                }
                Change::Reset(next) => (true, Kind::Reset, next),
            };
            if let Change::Reset(next) = change {
                group_index.reset(next);
            }
            if changed {
                state.tail.push_control((kind, group), (log_index, 0), (&[], &[]));
            }
            Ok(())
        })
    }

    /// Writes and fsyncs all buffered records.
    pub(super) fn sync(&mut self) -> Result<(), StorageError> {
        self.run_unless_failed(|this| {
            this.write_batch()?;
            this.sync_written()
        })
    }

    /// Writes all buffered records without an fsync.
    pub(super) fn flush(&mut self) -> Result<(), StorageError> {
        self.run_unless_failed(Self::write_batch)
    }

    /// Releases compacted segments and reports progress to the pool. Runs after the result of a
    /// sync has been reported, so that it does not add to the commit latency.
    pub(super) fn run_maintenance(&mut self) -> Result<(), StorageError> {
        self.run_unless_failed(|this| {
            this.release_segments()?;
            this.pool.record_write_progress(
                this.written.offset,
                std::mem::take(&mut this.unreported_bytes),
            );
            Ok(())
        })
    }

    /// Syncs, and records the end of the log in `END`. If the last entries are later damaged,
    /// recovery therefore reports a data loss instead of discarding them as a torn write.
    pub(super) fn close(&mut self) -> Result<(), StorageError> {
        self.sync()?;
        self.run_unless_failed(|this| this.end_file.write_both_slots_unless_full())?;
        self.shared.lock().failure = Some(StorageError::Other("the log is closed".into()));
        Ok(())
    }

    /// Fails if the file of a segment in use has been deleted.
    pub(super) fn check_files(&self) -> Result<(), StorageError> {
        self.segments.iter().try_for_each(|segment| segment.check_exists())
    }

    pub(super) fn sync_count(&self) -> u64 {
        self.sync_count
    }

    /// Checks that `entries` are consecutive, can be encoded, and continue the group's log. An
    /// empty log may continue at any valid index, for example after a snapshot.
    fn check_entries(&self, group: u32, entries: &[LogEntry]) -> Result<(), StorageError> {
        let state = self.shared.lock();
        let group_index = state.groups.get(&group).expect("writer's group is registered");
        let mut expected = None;
        for entry in entries {
            let actual = entry.id.index.0;
            if !expected.map_or_else(|| group_index.accepts(actual), |expected| expected == actual)
            {
                let expected = expected.unwrap_or_else(|| group_index.next());
                return Err(StorageError::Other(format!(
                    "non-contiguous entries: expected index {expected}, got {actual}"
                )));
            }
            entry_length(entry)?;
            expected = Some(actual.saturating_add(1));
        }
        Ok(())
    }

    fn check_not_failed(&self) -> Result<(), StorageError> {
        self.shared.lock().failure.clone().map_or(Ok(()), Err)
    }

    /// Runs `call` unless an earlier call failed. Any error fails the log permanently, except for a
    /// full disk, after which the call can be retried.
    fn run_unless_failed<T>(
        &mut self,
        call: impl FnOnce(&mut Self) -> Result<T, StorageError>,
    ) -> Result<T, StorageError> {
        self.check_not_failed()?;
        let result = call(self);
        if let Err(error) = &result
            && !error.is_full()
        {
            self.shared.lock().failure.get_or_insert_with(|| error.clone());
        }
        result
    }

    /// Writes the pending records as one batch.
    fn write_batch(&mut self) -> Result<(), StorageError> {
        let batch = self.shared.lock().tail.seal(self.durable);
        let Some((offset, bytes)) = batch else { return Ok(()) };
        let segment = self.segments.back().expect("the log has an active segment");
        segment.file()?.write_at(offset, &bytes).context("write", &segment.path)?;
        self.written.offset = offset + bytes.len() as u64;
        self.unreported_bytes += bytes.len() as u64;
        self.shared.lock().tail.finish_write(bytes);
        Ok(())
    }

    fn sync_written(&mut self) -> Result<(), StorageError> {
        if self.durable < self.written {
            let segment = self.segments.back().expect("the log has an active segment");
            segment.file()?.sync_data().context("fsync", &segment.path)?;
            self.sync_count += 1;
            self.durable = self.written;
            self.end_file.advance(self.durable);
        }
        // No write to a segment is acknowledged until `END` points into that segment, so that the
        // loss of a whole segment is always detected.
        if self.segment_in_end_file < self.durable.segment
            && self.end_file.write_slot_unless_full()?
        {
            self.segment_in_end_file = self.durable.segment;
        }
        Ok(())
    }

    /// Hands segments back to the pool if they no longer contain live entries. First persists the
    /// truncation that freed them.
    fn release_segments(&mut self) -> Result<(), StorageError> {
        let oldest_needed = self.oldest_needed_segment();
        while let Some(front) = self.segments.pop_front_if(|front| front.sequence() < oldest_needed)
        {
            // The truncation record may still be buffered, so persist it before the segment is
            // reused.
            self.write_batch()?;
            self.sync_written()?;
            debug!(self.log, "released log segment"; "segment" => front.sequence());
            self.pool.release(front);
        }
        Ok(())
    }

    /// Rolls over to the next segment until a record of `length` bytes fits.
    fn ensure_segment_space(&mut self, length: usize) -> Result<(), StorageError> {
        loop {
            let end = self.shared.lock().tail.end() + length as u64;
            let current = Arc::clone(self.segments.back().expect("the log has an active segment"));
            if end <= current.header.file_size {
                return Ok(());
            }
            self.write_batch()?;
            // Recovery requires a segment to be durable before the next one is written.
            self.sync_written()?;
            let record_bytes = self.preamble_length() + length as u64;
            let bytes = Segment::required_bytes(record_bytes).next_multiple_of(DATA_START);
            let next = self.pool.take_next_segment(bytes)?;
            debug!(self.log, "switched to next log segment"; "segment" => next.sequence());
            self.written = Position::new(next.sequence(), DATA_START);
            self.segments.push_back(Arc::clone(&next));
            let last_checksum = self.shared.lock().tail.switch_segment(next, DATA_START);
            self.previous_segment_end = (self.durable, last_checksum);
            self.buffer_preamble_if_needed();
        }
    }

    /// If the active segment is empty, buffers its preamble: a link to the previous segment and the
    /// state of each group. Returns whether it did.
    fn buffer_preamble_if_needed(&mut self) -> bool {
        let state = &mut *self.shared.lock();
        if self.written.offset != DATA_START || state.tail.pending_bytes() > 0 {
            return false;
        }
        let (end, last_checksum) = self.previous_segment_end;
        let sequence = end.segment.to_le_bytes();
        let numbers = (end.offset, u64::from(last_checksum));
        state.tail.push_control((Kind::Link, 0), numbers, (&sequence, &[]));
        for (&group_number, name) in &self.names {
            let group_index = &state.groups[&group_number];
            let numbers = (group_index.first(), group_index.next());
            state.tail.push_control((Kind::State, group_number), numbers, (&[], name.as_bytes()));
        }
        true
    }

    fn preamble_length(&self) -> u64 {
        let states = self.names.values().map(|name| control_length(0, name.len()));
        // The link record's 8-byte header extension is the previous segment's sequence number.
        (control_length(8, 0) + states.sum::<usize>()) as u64 + ALIGN
    }

    /// Returns the sequence number of the oldest segment that is active or has live entries.
    fn oldest_needed_segment(&self) -> u64 {
        let state = self.shared.lock();
        let oldest_live_segment =
            state.groups.values().filter_map(GroupIndex::oldest_segment).min();
        oldest_live_segment.unwrap_or(self.written.segment).min(self.written.segment)
    }
}

/// If `error` reports a full disk, stores in it the number of entries that were appended before the
/// disk filled up.
fn with_appended_count(entries: usize, error: StorageError) -> StorageError {
    match error {
        StorageError::Full { dir, source, .. } => {
            StorageError::Full { dir, source, appended: entries }
        }
        other => other,
    }
}

/// Number of pending bytes that triggers a write without waiting for a sync.
const MAX_PENDING_BYTES: usize = 1 << 20;
