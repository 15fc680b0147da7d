//! The one writer of a log: takes in records, writes groups, syncs, goes on to the next segment.

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;

use jraft_spi::entity::LogEntry;
use jraft_spi::storage::StorageError;
use slog::{Logger, debug};

use super::format::{ALIGN, DATA_START, BATCH_HEADER, Position};
use super::index::GroupIndex;
use super::pool::Pool;
use super::record::{Kind, entry_length, control_length};
use super::segment::Segment;
use super::shared::Shared;
use crate::disk::Context;

/// Everything but the opening and the reading of a log.
pub(super) struct Writer {
    pool: Arc<Pool>,
    shared: Arc<Shared>,
    /// The segments in use, oldest first; the last one is written to.
    segments: VecDeque<Arc<Segment>>,
    /// Names of the groups by their number.
    names: BTreeMap<u32, String>,
    /// Up to here everything is in the files.
    written: Position,
    /// Up to here everything is durable.
    durable: Position,
    /// Where the segment before ended, and with which checksum.
    link: (Position, u32),
    /// Bytes written since the last housekeeping.
    unreported_bytes: u64,
    syncs: u64,
    log: Logger,
}

/// A change of a group's log that is no entry.
#[derive(Clone, Copy, Debug)]
pub(super) enum Change {
    Prefix(u64),
    Suffix(u64),
    Reset(u64),
}

impl Writer {
    /// A writer that goes on at the end of the last of `segments`, where all is durable.
    pub(super) fn new(
        pool: Arc<Pool>,
        shared: Arc<Shared>,
        segments: VecDeque<Arc<Segment>>,
        names: BTreeMap<u32, String>,
        end: Position,
        log: Logger,
    ) -> Self {
        Self {
            pool,
            shared,
            segments,
            names,
            written: end,
            durable: end,
            link: (Position::default(), 0),
            unreported_bytes: 0,
            syncs: 0,
            log,
        }
    }

    /// Adds a group to the log.
    pub(super) fn register_group(&mut self, number: u32, name: &str) -> Result<(), StorageError> {
        self.unless_failed(|this| {
            this.names.insert(number, name.to_owned());
            this.shared.lock().groups.insert(number, GroupIndex::new(1, 1));
            if this.begin_segment() {
                return Ok(()); // which names all groups
            }
            this.reserve(control_length(0, name.len()))?;
            let mut state = this.shared.lock();
            state.tail.push_control((Kind::State, number), (1, 1), (&[], name.as_bytes()));
            Ok(())
        })
    }

    /// Takes entries in.
    pub(super) fn append(&mut self, group: u32, entries: &[LogEntry]) -> Result<(), StorageError> {
        self.check_not_failed()?;
        self.check(group, entries)?;
        self.unless_failed(|this| {
            this.begin_segment();
            let mut rest = entries;
            while let Some(first) = rest.first() {
                let length = entry_length(first)?;
                let (done, pending) = {
                    let mut state = this.shared.lock();
                    (state.encode(group, rest, MAX_PENDING_BYTES)?, state.tail.pending())
                };
                rest = &rest[done..];
                if pending >= MAX_PENDING_BYTES {
                    this.write()?;
                } else if done == 0 {
                    this.reserve(length)
                        .map_err(|error| with_appended_count(entries.len() - rest.len(), error))?;
                }
            }
            Ok(())
        })
    }

    /// Forgets entries.
    pub(super) fn change(&mut self, group: u32, change: Change) -> Result<(), StorageError> {
        self.check_not_failed()?;
        if let Change::Reset(0 | u64::MAX) = change {
            return Err(StorageError::Other(
                "a log cannot start at index 0 or at the largest index".into(),
            ));
        }
        self.unless_failed(|this| {
            this.begin_segment();
            this.reserve(control_length(0, 0))?;
            let state = &mut *this.shared.lock();
            let index = state.groups.get_mut(&group).expect("a writer's group is known");
            let (changed, kind, number) = match change {
                Change::Prefix(first) => {
                    (index.truncate_prefix(first), Kind::TruncatePrefix, first)
                }
                Change::Suffix(last) => (index.truncate_suffix(last), Kind::TruncateSuffix, last),
                Change::Reset(next) => (true, Kind::Reset, next),
            };
            if let Change::Reset(next) = change {
                index.reset(next);
            }
            if changed {
                state.tail.push_control((kind, group), (number, 0), (&[], &[]));
            }
            Ok(())
        })
    }

    /// Makes everything that was taken in durable.
    pub(super) fn sync(&mut self) -> Result<(), StorageError> {
        self.unless_failed(|this| {
            this.write()?;
            this.sync_written()
        })
    }

    /// Hands everything that was taken in to the operating system.
    pub(super) fn flush(&mut self) -> Result<(), StorageError> {
        self.unless_failed(Self::write)
    }

    /// What can wait until a sync is reported: tells the pool which segments are not needed any more, and how much was written.
    pub(super) fn run_maintenance(&mut self) -> Result<(), StorageError> {
        self.unless_failed(|this| {
            this.release_segments()?;
            this.pool.record_progress(this.written.offset, std::mem::take(&mut this.unreported_bytes));
            Ok(())
        })
    }

    /// Writes a last group that says that all before it is durable: damage in it is then never taken for a torn tail.
    pub(super) fn close(&mut self) -> Result<(), StorageError> {
        self.sync()?;
        self.unless_failed(|this| {
            this.sync_written()?;
            let segment = this.segments.back().expect("there is always a segment");
            let end = this.written.offset + BATCH_HEADER as u64;
            if this.written.offset > DATA_START && end <= segment.header.bytes {
                this.shared.lock().tail.open();
                this.write()?;
                this.sync_written()?;
            }
            Ok(())
        })?;
        self.shared.lock().failed = Some(StorageError::Other("the log is closed".into()));
        Ok(())
    }

    /// Fails if a segment was removed.
    pub(super) fn check_files(&self) -> Result<(), StorageError> {
        self.segments.iter().try_for_each(|segment| segment.check_exists())
    }

    pub(super) fn syncs(&self) -> u64 {
        self.syncs
    }

    fn check(&self, group: u32, entries: &[LogEntry]) -> Result<(), StorageError> {
        let state = self.shared.lock();
        let index = state.groups.get(&group).expect("a writer's group is known");
        let mut expected = None;
        for entry in entries {
            let found = entry.id.index.0;
            if !expected.map_or_else(|| index.accepts(found), |expected| expected == found) {
                let expected = expected.unwrap_or_else(|| index.next());
                return Err(StorageError::Other(format!(
                    "entry {found} cannot follow: {expected} is next"
                )));
            }
            entry_length(entry)?;
            expected = Some(found.saturating_add(1));
        }
        Ok(())
    }

    fn check_not_failed(&self) -> Result<(), StorageError> {
        self.shared.lock().failed.clone().map_or(Ok(()), Err)
    }

    /// Runs `call` unless an earlier one failed, and remembers if it fails. A full disk is not remembered: the call may
    /// be tried again.
    fn unless_failed<T>(
        &mut self,
        call: impl FnOnce(&mut Self) -> Result<T, StorageError>,
    ) -> Result<T, StorageError> {
        self.check_not_failed()?;
        let result = call(self);
        if let Err(error) = &result
            && !error.is_full()
        {
            self.shared.lock().failed.get_or_insert_with(|| error.clone());
        }
        result
    }

    /// Writes what is pending, as one group.
    fn write(&mut self) -> Result<(), StorageError> {
        let sealed = self.shared.lock().tail.seal(self.durable);
        let Some((at, bytes)) = sealed else { return Ok(()) };
        let segment = self.segments.back().expect("there is always a segment");
        segment.file()?.write_at(at, &bytes).context("write", &segment.path)?;
        self.written.offset = at + bytes.len() as u64;
        self.unreported_bytes += bytes.len() as u64;
        self.shared.lock().tail.finish_write(bytes);
        Ok(())
    }

    fn sync_written(&mut self) -> Result<(), StorageError> {
        if self.durable < self.written {
            let segment = self.segments.back().expect("there is always a segment");
            segment.file()?.sync_data().context("sync", &segment.path)?;
            self.syncs += 1;
            self.durable = self.written;
        }
        Ok(())
    }

    /// Gives back old segments, once the record that says that they are not needed is durable.
    fn release_segments(&mut self) -> Result<(), StorageError> {
        let needed = self.oldest_needed();
        while let Some(front) = self.segments.pop_front_if(|front| front.sequence() < needed) {
            // The truncation that frees it may have been taken in after the last sync.
            self.write()?;
            self.sync_written()?;
            debug!(self.log, "log segment is free"; "segment" => front.sequence());
            self.pool.release(front);
        }
        Ok(())
    }

    /// Goes on in the next segment until a record of `length` bytes fits.
    fn reserve(&mut self, length: usize) -> Result<(), StorageError> {
        loop {
            let end = self.shared.lock().tail.end() + length as u64;
            let current = Arc::clone(self.segments.back().expect("there is always a segment"));
            if end <= current.limit() {
                return Ok(());
            }
            self.write()?;
            // Nothing of a segment may reach the disk before all of the one before it.
            self.sync_written()?;
            let needed = self.preamble_length() + length as u64;
            let bytes = Segment::bytes_for(needed).next_multiple_of(DATA_START);
            let next = self.pool.take(bytes)?;
            debug!(self.log, "next log segment"; "segment" => next.sequence());
            self.written = Position::new(next.sequence(), DATA_START);
            self.segments.push_back(Arc::clone(&next));
            let chain = self.shared.lock().tail.switch_segment(next, DATA_START);
            self.link = (self.durable, chain);
            self.begin_segment();
        }
    }

    /// At the beginning of a segment: says where the one before ended, and how the groups' logs are here.
    fn begin_segment(&mut self) -> bool {
        let state = &mut *self.shared.lock();
        if self.written.offset != DATA_START || state.tail.pending() > 0 {
            return false;
        }
        let (end, chain) = self.link;
        let sequence = end.segment.to_le_bytes();
        let numbers = (end.offset, u64::from(chain));
        state.tail.push_control((Kind::Link, 0), numbers, (&sequence, &[]));
        for (&number, name) in &self.names {
            let index = &state.groups[&number];
            let numbers = (index.first(), index.next());
            state.tail.push_control((Kind::State, number), numbers, (&[], name.as_bytes()));
        }
        true
    }

    fn preamble_length(&self) -> u64 {
        let states = self.names.values().map(|name| control_length(0, name.len()));
        (control_length(8, 0) + states.sum::<usize>()) as u64 + ALIGN
    }

    /// The oldest segment that holds something needed.
    fn oldest_needed(&self) -> u64 {
        let state = self.shared.lock();
        let held = state.groups.values().filter_map(GroupIndex::oldest_segment).min();
        held.unwrap_or(self.written.segment).min(self.written.segment)
    }
}

/// The disk was full after so many entries.
fn with_appended_count(entries: usize, error: StorageError) -> StorageError {
    match error {
        StorageError::Full { dir, source, .. } => {
            StorageError::Full { dir, source, appended: entries }
        }
        other => other,
    }
}

/// When so many bytes are pending, they are written without waiting for a sync.
const MAX_PENDING_BYTES: usize = 1 << 20;
