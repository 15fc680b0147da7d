//! Reads a group's entries from segment files or from the write buffer. Safe to use from any
//! thread, which the tests `concurrent_readers_see_exactly_appended_entries` and
//! `truncation_during_read_is_not_corruption` check.

use std::sync::Arc;

use bytes::Bytes;
use jraft_spi::storage::{LogReader, ReadLimit, StorageError};
use jraft_spi::{GroupId, LogEntry, LogId, LogIndex, Term};

use super::format::{ALIGN, BATCH_HEADER_BYTES, BatchHeader, Position};
use super::index::{Location, MARK_DISTANCE};
use super::record::{EncodedEntry, Fields, RECORD_HEADER_BYTES, Record, RecordError};
use super::segment::{Segment, record_error};
use super::shared::Shared;
use crate::disk::into_retryable;

/// Reads one group's log. An entry that fails verification marks the group as suspect, so that it
/// is repaired when it is next opened.
pub(super) struct GroupReader {
    pub(super) shared: Arc<Shared>,
    /// The number that identifies the group in records.
    pub(super) group: u32,
    pub(super) name: GroupId,
}

/// The progress of a read.
struct Output<'a> {
    entries: &'a mut Vec<LogEntry>,
    /// The index of the next entry to read.
    next: u64,
    /// How much more may be read.
    remaining: ReadLimit,
    is_complete: bool,
}

/// A buffered part of a segment.
struct Window<'a> {
    shared: &'a Shared,
    segment: &'a Segment,
    start: u64,
    bytes: Bytes,
    /// The minimum size of a read.
    read_ahead: u64,
}

impl LogReader for GroupReader {
    fn read(
        &self,
        from: LogIndex,
        limit: ReadLimit,
        out: &mut Vec<LogEntry>,
    ) -> Result<(), StorageError> {
        let start_len = out.len();
        loop {
            let generation = self.generation();
            let mut output =
                Output { entries: out, next: from.0, remaining: limit, is_complete: false };
            let result = self.read_entries(&mut output);
            // Retry after a concurrent truncation, because entries from before and after it must
            // not be mixed.
            if self.generation() == generation {
                return result;
            }
            out.truncate(start_len);
        }
    }
}

impl GroupReader {
    /// Returns the reader of a group, or `None` if the group does not exist.
    pub(super) fn new(shared: &Arc<Shared>, group: u32) -> Option<Self> {
        let name = shared.lock().groups.by_number.get(&group)?.state.name.clone();
        Some(Self { shared: Arc::clone(shared), group, name })
    }

    fn generation(&self) -> Option<u64> {
        self.shared.lock().groups.by_number.get(&self.group).map(|group| group.index.generation())
    }

    fn read_entries(&self, output: &mut Output<'_>) -> Result<(), StorageError> {
        while !output.is_complete {
            let state = self.shared.lock();
            state.check_not_failed()?;
            let Some(group) = state.groups.by_number.get(&self.group) else { break };
            let Some(location) = group.index.locate(output.next) else { break };
            let generation = group.index.generation();
            let segment = location.mark.and_then(|mark| state.segments.get(&mark.segment)).cloned();
            drop(state);

            let result = match (segment, location.mark) {
                (Some(segment), Some(mark)) => {
                    self.read_from_mark(&segment, mark.offset, &location, output)
                }
                _ => Err(self.missing_segment_error(location.mark, output.next)),
            };
            let Err(error) = result else { continue };

            // The error means nothing if the entry has been removed or copied forward meanwhile,
            // because its segment may have been recycled.
            let groups = &mut self.shared.lock().groups;
            let index = groups.by_number.get(&self.group).map(|group| &group.index);
            let Some(index) = index.filter(|index| index.generation() == generation) else { break };
            if index.locate(output.next).is_some_and(|current| current.mark == location.mark) {
                if matches!(error, StorageError::Corrupt { .. }) {
                    groups.mark_suspect(self.group, output.next);
                }
                return Err(into_retryable(error, &self.shared.dir));
            }
        }
        Ok(())
    }

    fn missing_segment_error(&self, mark: Option<Position>, index: u64) -> StorageError {
        let dir = &self.shared.dir;
        let (path, reason) = match mark {
            None => (dir.clone(), "the segment with this entry or its index is missing or corrupt"),
            Some(mark) => {
                (dir.join(Segment::file_name(mark.segment)), "the file is missing or unreadable")
            }
        };
        record_error(&path, /* offset */ 0, Some(&self.name), Some(index), reason.into())
    }

    /// Reads the entries that `location` covers. Its mark is at `mark_offset` of `segment`.
    fn read_from_mark(
        &self,
        segment: &Segment,
        mark_offset: u64,
        location: &Location,
        output: &mut Output<'_>,
    ) -> Result<(), StorageError> {
        let mut window = Window {
            shared: &self.shared,
            segment,
            start: 0,
            bytes: Bytes::new(),
            read_ahead: location.expected_bytes,
        };
        let mut offset = mark_offset;
        while output.next < location.end_index && !output.is_complete {
            let index = output.next;
            let to_error =
                |at, error| record_error(&segment.path, at, Some(&self.name), Some(index), error);
            let Some(record) = window.find_record(offset, mark_offset + MARK_DISTANCE)? else {
                let reason = "the entry's record is missing or has a corrupt header";
                return Err(to_error(mark_offset, reason.into()));
            };
            if record.header.has_entry(self.group, index) {
                let bytes = window.take(record.offset, record.length)?;
                let result = Self::decode(&record, &bytes, location, output);
                result.map_err(|error| to_error(record.offset, error))?;
            }
            offset = record.offset + record.length as u64;
        }
        Ok(())
    }

    /// Verifies the `bytes` of `record`, and outputs its entries from `output.next` on.
    fn decode(
        record: &Record,
        bytes: &Bytes,
        location: &Location,
        output: &mut Output<'_>,
    ) -> Result<(), RecordError> {
        let header = record.header;
        let body = record.body(bytes)?;
        if header.term() != location.term {
            return Err("record has an unexpected term".into());
        }
        let mut fields = Fields(body);
        for index in (header.a..location.end_index).take(header.count as usize) {
            let entry = EncodedEntry::parse(&mut fields)?;
            if index == output.next {
                let id = LogId::new(LogIndex(index), Term(header.term()));
                output.push(entry.decode(id, bytes)?);
            }
            if output.is_complete {
                break;
            }
        }
        Ok(())
    }
}

impl Output<'_> {
    fn push(&mut self, entry: LogEntry) {
        let ReadLimit { entries, bytes } = &mut self.remaining;
        *entries = entries.saturating_sub(1);
        *bytes = bytes.saturating_sub(entry.data.len());
        self.is_complete = *entries == 0 || *bytes == 0;
        self.next += 1;
        self.entries.push(entry);
    }
}

impl Window<'_> {
    /// Returns the first record with an intact header that starts in `offset..end`. Skips batch
    /// headers and corrupt bytes, which may belong to another group.
    fn find_record(&mut self, mut offset: u64, end: u64) -> Result<Option<Record>, StorageError> {
        let seed = self.segment.checksum_seed;
        while offset < end {
            let bytes = self.get(offset, RECORD_HEADER_BYTES)?;
            if bytes.len() < RECORD_HEADER_BYTES {
                break;
            }
            if let Ok(record) = Record::parse(bytes, offset, seed) {
                return Ok(Some(record));
            }
            let batch = offset.next_multiple_of(ALIGN);
            let bytes = self.get(offset, (batch - offset) as usize + BATCH_HEADER_BYTES)?;
            let bytes = bytes.get((batch - offset) as usize..).unwrap_or_default();
            if BatchHeader::decode(bytes, batch, seed).is_some() {
                offset = batch + BATCH_HEADER_BYTES as u64;
            } else {
                self.read_ahead = MARK_DISTANCE;
                offset += 1;
            }
        }
        Ok(None)
    }

    /// Returns `length` bytes at `offset`, or fewer at the end of the segment or of the log.
    fn get(&mut self, offset: u64, length: usize) -> Result<&[u8], StorageError> {
        let end = offset + length as u64;
        if offset < self.start || end > self.start + self.bytes.len() as u64 {
            self.start = offset;
            self.bytes = self.fetch(self.start, end.max(offset + self.read_ahead))?.into();
            self.read_ahead = self.read_ahead.min(MARK_DISTANCE);
        }
        let position = |at: u64| ((at - self.start) as usize).min(self.bytes.len());
        Ok(&self.bytes[position(offset)..position(end)])
    }

    /// Like [`Self::get`]. Copies a small part, so that its entries do not pin the whole window.
    fn take(&mut self, offset: u64, length: usize) -> Result<Bytes, StorageError> {
        let length = self.get(offset, length)?.len();
        let start = ((offset - self.start) as usize).min(self.bytes.len());
        let part = self.bytes.slice(start..start + length);
        Ok(if 2 * length < self.bytes.len() { Bytes::copy_from_slice(&part) } else { part })
    }

    fn fetch(&self, start: u64, end: u64) -> Result<Vec<u8>, StorageError> {
        let segment = self.segment;
        let end = end.min(segment.header.file_size).max(start);
        let (file_end, unwritten) =
            self.shared.lock().tail.unwritten(segment.sequence(), start, end);
        if file_end == start {
            return Ok(unwritten);
        }
        let mut bytes = vec![0; (file_end - start) as usize];
        let length = segment.read_at(start, &mut bytes)?;
        if length == bytes.len() {
            bytes.extend_from_slice(&unwritten);
        } else {
            bytes.truncate(length);
        }
        Ok(bytes)
    }
}
