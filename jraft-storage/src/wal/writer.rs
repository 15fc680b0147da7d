//! The write path: buffers records, writes and fsyncs batches, and starts and releases segments.
//!
//! On a copy-on-write file system, even a write to a preallocated segment can find the disk full.
//! The writer then keeps the batch, and writes it to the same offset before any other. Nothing in
//! it counts as durable until then. The tests in `tests/copy_on_write.rs` check this.

use std::collections::BTreeSet;
use std::ops::Range;
use std::sync::Arc;

use bytes::Bytes;
use jraft_spi::storage::StorageError;
use jraft_spi::{GroupId, LogEntry};
use slog::{Logger, debug, warn};

use super::end::{EndFile, EndRecord};
use super::format::{DATA_START, Position};
use super::groups::GroupState;
use super::index::GroupIndex;
use super::names::NamesFile;
use super::pool::Pool;
use super::record::{Header, Kind, RECORD_HEADER_BYTES, check_entry_size, entry_length};
use super::scan::SegmentReader;
use super::segment::Segment;
use super::shared::{Priority, SealedBatch, Shared, State, max_pending_bytes};
use crate::disk::Context;

/// The single writer of a log.
pub(super) struct Writer {
    /// Supplies empty segment files, and takes back those that are no longer needed.
    pool: Arc<Pool>,
    shared: Arc<Shared>,
    /// The segment that receives the writes.
    active: Arc<Segment>,
    /// The earlier segments that have live entries according to the `Start` and `Release` records.
    /// Recovery needs these segments, and the next one after each, which holds its index.
    listed_segments: BTreeSet<u64>,
    /// Whether a segment may have become unnecessary since segments were last released.
    may_release: bool,
    /// The size of the segments in use.
    used_bytes: u64,
    /// Everything before this position has been written to the files.
    written: Position,
    /// Everything before this position has been fsynced.
    durable: Position,
    /// The batch at `written`, if its write has failed for lack of space.
    rejected_batch: Option<SealedBatch>,
    /// The bytes after `written` that recovery had no space to erase.
    torn_tail: Option<Range<u64>>,
    end_file: Arc<EndFile>,
    /// The newest segment that is known to be durably recorded in `end_file`.
    segment_in_end_file: u64,
    names_file: NamesFile,
    /// Whether the last write of `names_file` has failed.
    has_names_file_failed: bool,
    /// Set while new entries are rejected for lack of a file.
    is_short_of_space: bool,
    /// See [`Self::check_space`].
    is_low_on_space: bool,
    /// The newest segment to which a group has written. Later segments hold only copies.
    last_modified_segment: u64,
    /// Bytes written since `run_maintenance` last reported progress to the pool.
    unreported_bytes: u64,
    sync_count: u64,
    log: Logger,
}

impl Writer {
    /// Creates a writer that continues at `end`, which is where the tail of `shared` starts.
    /// Everything before `end` must be durable.
    pub(super) fn new(
        pool: Arc<Pool>,
        shared: Arc<Shared>,
        listed_segments: BTreeSet<u64>,
        end: Position,
        end_file: Arc<EndFile>,
        names_file: NamesFile,
        log: Logger,
    ) -> Self {
        let state = shared.lock();
        let active = Arc::clone(&state.tail.segment);
        let used_bytes = state.segments.values().map(|segment| segment.header.file_size).sum();
        drop(state);
        Self {
            pool,
            shared,
            active,
            listed_segments,
            may_release: true,
            used_bytes,
            written: end,
            durable: end,
            rejected_batch: None,
            torn_tail: None,
            end_file,
            segment_in_end_file: end.segment,
            names_file,
            has_names_file_failed: false,
            is_short_of_space: false,
            is_low_on_space: false,
            last_modified_segment: end.segment,
            unreported_bytes: 0,
            sync_count: 0,
            log,
        }
    }

    /// Takes over the torn tail that recovery has left, if any.
    pub(super) fn erase_before_next_write(&mut self, torn_tail: Option<Range<u64>>) {
        self.torn_tail = torn_tail;
    }

    /// Adds a group with an empty log, and returns its number.
    pub(super) fn create_group(
        &mut self,
        name: &GroupId,
        incarnation: u64,
        meta: &[u8],
    ) -> Result<u32, StorageError> {
        let number = self.shared.lock().groups.next_number;
        if number == u32::MAX {
            return Err(StorageError::Other("the log has no group numbers left".into()));
        }
        let meta = Bytes::copy_from_slice(meta);
        let state = GroupState { meta, ..GroupState::new(name.clone(), incarnation) };
        let (header, body) = state.encode(number, &GroupIndex::new(1));
        self.write_control(&header, &body, Priority::Normal)?;
        Ok(number)
    }

    /// Changes the state of a group, in log order.
    pub(super) fn update_group(
        &mut self,
        number: u32,
        change: impl FnOnce(&mut GroupState),
    ) -> Result<(), StorageError> {
        let (header, body) = {
            let group = &self.shared.lock().groups.by_number[&number];
            let mut state = group.state.clone();
            change(&mut state);
            state.encode(number, &group.index)
        };
        self.write_control(&header, &body, Priority::High)
    }

    /// Applies a record of kind `TruncatePrefix`, `TruncateSuffix` or `Reset` with the given index,
    /// and buffers it unless it has no effect.
    pub(super) fn truncate(
        &mut self,
        group: u32,
        kind: Kind,
        index: u64,
    ) -> Result<(), StorageError> {
        let range = {
            let state = self.shared.lock();
            state.check_not_failed()?;
            state.groups.by_number[&group].index.range()
        };
        match kind {
            Kind::TruncatePrefix if index <= range.start => Ok(()),
            Kind::TruncateSuffix if range.is_empty() || index >= range.end - 1 => Ok(()),
            Kind::Reset if matches!(index, 0 | u64::MAX) => Err(StorageError::Other(
                "cannot reset the log to index 0 or the maximum index".into(),
            )),
            _ => self.write_control(&Header::new(kind, group, index), &[], Priority::High),
        }
    }

    /// Buffers and applies a record that changes a group, other than a record with entries.
    pub(super) fn write_control(
        &mut self,
        header: &Header,
        body: &[u8],
        priority: Priority,
    ) -> Result<(), StorageError> {
        self.run_unless_failed(|writer| {
            loop {
                let mut state = writer.shared.lock();
                if state.tail.pending_bytes() < max_pending_bytes()
                    && state.try_push(header, body, priority)
                {
                    state.groups.apply(header, body).expect("the writer's records are valid");
                    writer.last_modified_segment = writer.written.segment;
                    return Ok(());
                }
                drop(state);
                writer.make_room(RECORD_HEADER_BYTES + body.len(), priority)?;
            }
        })
    }

    /// Buffers `entries`. They are not durable until the next `sync`.
    #[inline]
    pub(super) fn append(&mut self, group: u32, entries: &[LogEntry]) -> Result<(), StorageError> {
        let count = {
            let state = &mut *self.shared.lock();
            state.check_not_failed()?;
            check_entries(&state.groups.by_number[&group].index, entries)?;
            state.buffer_entries(Priority::Normal, group, entries)
        };
        self.buffer_remaining(Priority::Normal, group, entries, count)?;
        self.last_modified_segment = self.written.segment;
        Ok(())
    }

    /// Moves `entries` to the end of the log. They must be a prefix of one stretch in `source`.
    pub(super) fn copy(
        &mut self,
        source: u64,
        group: u32,
        entries: &[LogEntry],
    ) -> Result<(), StorageError> {
        let count = self.shared.lock().buffer_entries(Priority::Copy, group, entries);
        let result = self.buffer_remaining(Priority::Copy, group, entries, count);
        let mut state = self.shared.lock();
        match result {
            // A segment without garbage may not quite fit in another one.
            Err(StorageError::Full { appended, .. }) if state.can_free_with_reserve(source) => {
                state.buffer_entries(Priority::High, group, &entries[appended..]);
                Ok(())
            }
            result => result,
        }
    }

    /// Buffers the entries after the first `count`, for which there was no room.
    #[inline]
    fn buffer_remaining(
        &mut self,
        priority: Priority,
        group: u32,
        entries: &[LogEntry],
        mut count: usize,
    ) -> Result<(), StorageError> {
        while let Some(entry) = entries.get(count) {
            let record_bytes = RECORD_HEADER_BYTES + entry_length(entry);
            self.run_unless_failed(|writer| writer.make_room(record_bytes, priority))
                .map_err(|error| with_appended_count(count, error))?;
            count += self.shared.lock().buffer_entries(priority, group, &entries[count..]);
        }
        Ok(())
    }

    /// Writes and fsyncs all buffered records. After [`StorageError::Full`], they remain buffered.
    pub(super) fn sync(&mut self) -> Result<(), StorageError> {
        self.run_unless_failed(Self::write_and_sync)?;
        self.update_names_file();
        Ok(())
    }

    /// Writes `GROUPS` if it is outdated. All records must be durable. After a failure, the next
    /// sync tries again.
    fn update_names_file(&mut self) {
        let names = {
            let state = self.shared.lock();
            if !state.groups.have_names_changed {
                return;
            }
            assert!(self.is_all_durable(&state), "`GROUPS` must not be ahead of the durable log");
            state.groups.names()
        };
        let result = self.names_file.write(&names);
        if let Err(error) = &result
            && !self.has_names_file_failed
        {
            warn!(self.log, "cannot record the names of the groups, retrying"; "error" => %error);
        }
        self.has_names_file_failed = result.is_err();
        self.shared.lock().groups.have_names_changed = result.is_err();
    }

    /// Writes all buffered records without an fsync.
    pub(super) fn flush(&mut self) -> Result<(), StorageError> {
        self.run_unless_failed(Self::write_batch)
    }

    /// Like [`Self::sync`], but starts a segment if the states of the changed groups do not fit in
    /// the active one.
    pub(super) fn sync_with_changed_groups(&mut self) -> Result<(), StorageError> {
        self.sync()?;
        if self.shared.lock().groups.changed.is_empty() {
            return Ok(());
        }
        self.run_unless_failed(|writer| writer.start_segment(/* record_bytes */ 0))?;
        self.sync()
    }

    /// Removes a group, if it exists.
    pub(super) fn remove_group(&mut self, number: u32) -> Result<(), StorageError> {
        if !self.shared.lock().groups.by_number.contains_key(&number) {
            return Ok(());
        }
        self.write_control(&Header::new(Kind::Remove, number, 0), &[], Priority::High)
    }

    /// Durably removes the record of a data loss from `END`. All groups must have recorded it.
    pub(super) fn clear_data_loss_in_end_file(&mut self) -> Result<(), StorageError> {
        self.end_file.store(EndRecord { durable: self.durable, data_loss: None })
    }

    /// Releases unnecessary segments and reports progress to the pool. Runs after the result of a
    /// sync has been reported, so that it does not add to the commit latency. Returns the number of
    /// bytes written since the previous call.
    pub(super) fn run_maintenance(&mut self) -> Result<u64, StorageError> {
        if std::mem::take(&mut self.may_release) {
            // The previous segment is kept, so that the groups are known if the active one is lost.
            let first_kept = self.written.segment - 1;
            let result =
                self.run_unless_failed(|writer| writer.release_segments_before(first_kept));
            self.may_release |= result.is_err();
            ignore_full(result.map(drop))?;
        }
        let new_bytes = std::mem::take(&mut self.unreported_bytes);
        self.pool.record_write_progress(self.written.offset, new_bytes, &self.shared.lock().groups);
        self.check_space(/* retry */ false)?;
        Ok(new_bytes)
    }

    /// Returns the bytes that were buffered since the writes that `run_maintenance` last reported.
    pub(super) fn unreported_and_pending_bytes(&self) -> u64 {
        self.unreported_bytes + self.shared.lock().tail.pending_bytes() as u64
    }

    /// Returns whether the segments in use exceed twice the live entries plus two segments. While
    /// the disk is full, a much smaller gain is worth copying for.
    pub(super) fn is_fragmented(&self) -> bool {
        let percent = if self.is_short_of_space { 110 } else { 200 };
        self.exceeds_live_bytes(percent)
    }

    /// Returns whether new entries are rejected for lack of a file.
    pub(super) const fn is_short_of_space(&self) -> bool {
        self.is_short_of_space
    }

    /// Returns whether copying forward must speed up, so that the files stay within three times the
    /// live entries plus five segments.
    pub(super) fn is_copying_urgent(&self) -> bool {
        self.exceeds_live_bytes(/* percent */ 225)
    }

    fn exceeds_live_bytes(&self, percent: u64) -> bool {
        let excess = self.used_bytes.saturating_sub(2 * self.active.header.file_size);
        excess > 0 && excess * 100 > percent * self.shared.lock().groups.live.total
    }

    /// Returns the newest segment whose entries may be copied forward. Copying a segment that holds
    /// only copies would gain nothing, and an idle log would never stop.
    pub(super) fn newest_copy_source(&self) -> u64 {
        self.last_modified_segment.min(self.written.segment - 1)
    }

    /// Syncs, and records the end of the log in `END`. If the last entries are later damaged,
    /// recovery therefore reports a data loss instead of discarding them as a torn write.
    ///
    /// Returns [`StorageError::Full`] if buffered records are lost for lack of space.
    pub(super) fn close(&mut self) -> Result<(), StorageError> {
        let result = self.sync();
        ignore_full(result.clone().and_then(|()| self.sync_with_changed_groups()))?;
        self.end_file.try_write_both_slots();
        self.shared.lock().failure = Some(StorageError::Other("the log is closed".into()));
        result
    }

    pub(super) fn sync_count(&self) -> u64 {
        self.sync_count
    }

    /// Runs `call` unless an earlier call failed. Any error fails the log permanently, except for
    /// [`StorageError::Full`], after which the call can be retried.
    fn run_unless_failed<T>(
        &mut self,
        call: impl FnOnce(&mut Self) -> Result<T, StorageError>,
    ) -> Result<T, StorageError> {
        self.shared.lock().check_not_failed()?;
        let result = call(self);
        if let Err(error) = &result
            && !error.is_full()
        {
            self.shared.lock().failure.get_or_insert_with(|| error.clone());
        }
        result
    }

    /// Returns whether every record that was buffered has been written and fsynced.
    fn is_all_durable(&self, state: &State) -> bool {
        state.tail.pending_bytes() == 0
            && !self.has_rejected_batch()
            && self.durable == self.written
    }

    fn write_and_sync(&mut self) -> Result<(), StorageError> {
        self.write_batch()?;
        self.sync_written()
    }

    /// Writes the rejected batch, if there is one, and then the pending records as one batch.
    fn write_batch(&mut self) -> Result<(), StorageError> {
        if let Some(batch) = self.rejected_batch.take() {
            self.write_sealed(batch)?;
        }
        let batch = {
            let state = &mut *self.shared.lock();
            assert!(state.failure.is_none(), "a failed or closed log must not be written");
            buffer_changed_groups(state);
            self.may_release |= buffer_releases(state, &mut self.listed_segments);
            state.tail.seal(self.durable)
        };
        batch.map_or(Ok(()), |batch| self.write_sealed(batch))
    }

    fn write_sealed(&mut self, batch: SealedBatch) -> Result<(), StorageError> {
        assert_eq!(batch.offset, self.written.offset, "a batch must start where the last one ends");
        let result = self.erase_torn_tail().and_then(|()| {
            let result = self.active.file()?.write_at(batch.offset, &batch.bytes);
            result.context_or_disk_full("write", &self.active.path)
        });
        if let Err(error) = result {
            self.rejected_batch = Some(batch);
            if error.is_full() {
                self.verify_unsynced_batches()?;
            }
            return Err(error);
        }
        self.written.offset = batch.end();
        self.unreported_bytes += batch.bytes.len() as u64;
        self.shared.lock().tail.finish_write(batch);
        Ok(())
    }

    /// Durably erases the torn tail, so that no later recovery finds it after a shorter batch.
    fn erase_torn_tail(&mut self) -> Result<(), StorageError> {
        let Some(range) = self.torn_tail.clone() else { return Ok(()) };
        self.active.erase(range)?;
        self.active.file()?.sync_data().context("fsync", &self.active.path)?;
        self.torn_tail = None;
        Ok(())
    }

    /// Makes the batches before a rejected one durable, and reads them back from the disk. On NFS,
    /// a write can return the error of an earlier one, which the next fsync then does not report.
    fn verify_unsynced_batches(&mut self) -> Result<(), StorageError> {
        let start = self.durable.max(Position::new(self.written.segment, DATA_START));
        if start == self.written {
            return Ok(());
        }
        self.active.sync_and_discard_cache()?;
        let mut reader = SegmentReader::new(Arc::clone(&self.active));
        if !reader.has_intact_batches(start.offset..self.written.offset)? {
            let path = self.active.path.display();
            return Err(StorageError::Other(format!("the full disk has lost a write to {path}")));
        }
        self.sync_written()
    }

    /// Returns whether a batch is waiting for disk space.
    pub(super) const fn has_rejected_batch(&self) -> bool {
        self.rejected_batch.is_some()
    }

    fn sync_written(&mut self) -> Result<(), StorageError> {
        assert!(self.durable <= self.written, "the durable position must not move back");
        if self.durable < self.written {
            self.active.file()?.sync_data().context("fsync", &self.active.path)?;
            self.sync_count += 1;
            self.durable = self.written;
            self.end_file.advance(self.durable);
        }
        // No write to a segment is acknowledged until `END` points into that segment, so that the
        // loss of a whole segment is always detected.
        if self.segment_in_end_file < self.durable.segment && self.end_file.try_write_slot() {
            self.segment_in_end_file = self.durable.segment;
        }
        Ok(())
    }

    /// Hands the segments before `first_kept` to the pool, unless recovery needs them. Returns
    /// whether there were any.
    fn release_segments_before(&mut self, first_kept: u64) -> Result<bool, StorageError> {
        let unneeded: Vec<u64> = (self.shared.lock().segments.range(..first_kept))
            .map(|(&sequence, _)| sequence)
            .filter(|&sequence| !self.is_needed_for_recovery(sequence))
            .collect();
        for &sequence in &unneeded {
            // The record that frees the segment must be durable before its file is reused.
            self.write_and_sync()?;
            let segment = self.remove_segment(sequence);
            self.used_bytes -= segment.header.file_size;
            debug!(self.log, "released log segment"; "segment" => sequence);
            self.pool.release(segment);
        }
        Ok(!unneeded.is_empty())
    }

    /// Returns whether an earlier segment is listed, or holds the index of a listed one.
    fn is_needed_for_recovery(&self, segment: u64) -> bool {
        let listed = &self.listed_segments;
        listed.contains(&segment) || listed.contains(&(segment - 1))
    }

    /// Removes a segment from those in use, so that its file can be recycled.
    fn remove_segment(&self, sequence: u64) -> Arc<Segment> {
        let mut state = self.shared.lock();
        let live = &state.groups.live.by_segment;
        assert!(!live.contains_key(&sequence), "a recycled segment must hold no live entry");
        assert!(
            !live.contains_key(&(sequence - 1)),
            "a recycled segment must not hold the index of a live entry"
        );
        assert!(self.is_all_durable(&state), "the record that frees a segment must be durable");
        state.segments.remove(&sequence).expect("the segment is in use")
    }

    /// Takes one step towards room for a record of `record_bytes` bytes.
    fn make_room(&mut self, record_bytes: usize, priority: Priority) -> Result<(), StorageError> {
        let (pending_bytes, is_reserved) = {
            let tail = &self.shared.lock().tail;
            (tail.pending_bytes(), tail.is_reserved())
        };
        if pending_bytes >= max_pending_bytes() {
            self.write_batch()
        } else if is_reserved && priority == Priority::Normal {
            self.end_reservation()
        } else {
            self.start_segment(record_bytes)
        }
    }

    /// Admits new entries to the active segment. Fails if it is the last file that entries can be
    /// copied to: without such a file, a few live entries in each segment would keep the disk full.
    fn end_reservation(&mut self) -> Result<(), StorageError> {
        if self.may_need_copying(/* added_segments */ 0) && !self.pool.has_unused_files(1) {
            self.write_and_sync()?;
            self.release_segments_before(self.written.segment - 1)?;
            self.request_file(|pool| pool.ensure_unused_files(1))?;
        }
        self.is_short_of_space = false;
        self.shared.lock().tail.end_reservation();
        Ok(())
    }

    /// Returns whether only copying could free a file, once the log has `added_segments` more.
    fn may_need_copying(&self, added_segments: usize) -> bool {
        let (segments, groups) = {
            let state = self.shared.lock();
            (state.segments.len() + added_segments, state.groups.by_number.len())
        };
        // Copying cannot reduce two segments to fewer. The entries of one group are contiguous,
        // unless it has shared the log before.
        segments > 2 && (groups > 1 || self.is_fragmented())
    }

    /// A rejected batch does not count. The leaders would transfer their leadership at once, even
    /// to a member that has yet to find its own disk full, and that cannot persist a vote.
    pub(super) const fn is_low_on_space(&self) -> bool {
        self.is_low_on_space
    }

    /// Finds out whether the log is *low on space*: it is in the last quarter of its segment, and
    /// cannot get the files to continue after that. The nodes then stop accepting commands, and can
    /// still persist votes. While it is low, only a call with `retry` tries to get a file again.
    pub(super) fn check_space(&mut self, retry: bool) -> Result<(), StorageError> {
        let size = self.active.header.file_size;
        if self.written.offset <= size - size / 4 || !self.pool.has_failed() {
            self.is_low_on_space = false;
            return Ok(());
        }
        let count = 1 + usize::from(self.may_need_copying(/* added_segments */ 1));
        if self.pool.has_unused_files(count) {
            self.is_low_on_space = false;
        } else if retry || !self.is_low_on_space {
            let request = |pool: &Pool| pool.ensure_unused_files(count);
            let result = self.run_unless_failed(|writer| writer.request_file(request));
            self.is_low_on_space = result.is_err();
            ignore_full(result)?;
        }
        Ok(())
    }

    /// Calls `request`. If the disk is full, gives up the previous segment unless it is needed, and
    /// calls it again.
    fn request_file<T>(
        &mut self,
        request: impl Fn(&Pool) -> Result<T, StorageError>,
    ) -> Result<T, StorageError> {
        let mut result = request(&self.pool);
        if result.is_err() && self.release_segments_before(self.written.segment)? {
            result = request(&self.pool);
        }
        self.is_short_of_space |= result.is_err();
        result
    }

    /// Switches to the next segment, and writes its first batch: the state of all groups, and the
    /// index of the previous segment.
    fn start_segment(&mut self, record_bytes: usize) -> Result<(), StorageError> {
        // Recovery scans only the newest segment, so the previous one must be durable first.
        self.erase_torn_tail()?;
        self.write_and_sync()?;
        let state = self.shared.lock();
        assert!(self.is_all_durable(&state), "a segment must be durable before the next starts");
        let checkpoint = state.groups.checkpoint(self.written.segment);
        let saved_groups = state.groups.changed.clone();
        let group_count = state.groups.by_number.len();
        drop(state);

        let checkpoint_bytes = checkpoint.iter().map(|(_, body)| RECORD_HEADER_BYTES + body.len());
        let min_bytes = Segment::required_bytes(checkpoint_bytes.sum(), record_bytes, group_count)?;
        let next = self.request_file(|pool| pool.take_next_segment(min_bytes))?;
        assert_eq!(next.sequence(), self.written.segment + 1, "segments must be consecutive");
        debug!(self.log, "switched to next log segment"; "segment" => next.sequence());
        self.written = Position::new(next.sequence(), DATA_START);
        self.used_bytes += next.header.file_size;
        self.active = Arc::clone(&next);

        let mut state = self.shared.lock();
        state.segments.insert(next.sequence(), Arc::clone(&next));
        state.tail.switch_segment(next, DATA_START);
        for (header, body) in &checkpoint {
            let fits = state.try_push(header, body, Priority::Copy);
            assert!(fits, "the state of all groups must fit in the first batch of a segment");
        }
        state.groups.changed.retain(|number| !saved_groups.contains(number));
        self.listed_segments = state.groups.live.by_segment.keys().copied().collect();
        self.may_release = true;
        drop(state);
        self.write_batch()
    }
}

/// Buffers the state of the groups that have changed without a record. Those that do not fit are
/// persisted by the first batch of the next segment.
fn buffer_changed_groups(state: &mut State) {
    while let Some(&number) = state.groups.changed.first() {
        let group = &state.groups.by_number[&number];
        let (header, body) = group.state.encode(number, &group.index);
        if !state.try_push(&header, &body, Priority::High) {
            return;
        }
        state.groups.changed.pop_first();
    }
}

/// Buffers `Release` records for the `listed` segments that have no live entries left, and removes
/// them from `listed`. Returns whether there may have been any. A segment whose record does not fit
/// is released by the first batch of the next segment.
fn buffer_releases(state: &mut State, listed: &mut BTreeSet<u64>) -> bool {
    if !std::mem::take(&mut state.groups.live.has_emptied_segment) {
        return false;
    }
    loop {
        let live = &state.groups.live.by_segment;
        let Some(&first) = listed.iter().find(|segment| !live.contains_key(segment)) else { break };
        let next_live = live.range(first..).next().map(|(&segment, _)| segment);
        let end = next_live.unwrap_or_else(|| state.tail.segment.sequence());
        let header = Header { b: end, ..Header::new(Kind::Release, 0, first) };
        if !state.try_push(&header, &[], Priority::Release) {
            break;
        }
        listed.retain(|segment| !(first..end).contains(segment));
    }
    true
}

/// Checks that `entries` are consecutive, can be encoded, and continue the log.
#[inline]
fn check_entries(index: &GroupIndex, entries: &[LogEntry]) -> Result<(), StorageError> {
    let first = match entries.first() {
        Some(entry) if index.accepts(entry.id.index.0) => entry.id.index.0,
        _ => index.range().end,
    };
    for (expected, entry) in (first..=u64::MAX).zip(entries) {
        let actual = entry.id.index.0;
        if actual != expected || actual == u64::MAX {
            return Err(StorageError::Other(format!(
                "non-contiguous entries: expected index {expected}, got {actual}"
            )));
        }
        check_entry_size(entry)?;
    }
    Ok(())
}

/// Treats a full disk as success, for work that can wait.
pub(super) fn ignore_full(result: Result<(), StorageError>) -> Result<(), StorageError> {
    match result {
        Err(error) if error.is_full() => Ok(()),
        result => result,
    }
}

/// If `error` reports a full disk, stores in it the number of entries that were appended before the
/// disk filled up.
fn with_appended_count(entries: usize, error: StorageError) -> StorageError {
    match error {
        StorageError::Full { dir, error: source, .. } => {
            StorageError::Full { dir, error: source, appended: entries }
        }
        error => error,
    }
}
