//! Reads a group's entries from segment files or from the write buffer. Safe to use from any
//! thread.

use std::sync::Arc;

use bytes::Bytes;
use jraft_spi::entity::{GroupId, LogEntry, LogIndex};
use jraft_spi::storage::{LogReader, ReadLimit, StorageError};

use super::format::get_u32;
use super::record::{RECORD_HEADER_BYTES, RECORD_TRAILER_BYTES, Record, RecordError};
use super::segment::{Segment, corruption_error};
use super::shared::{Location, Shared};

pub(super) struct GroupReader {
    pub(super) shared: Arc<Shared>,
    /// The number that identifies the group in the WAL's records.
    pub(super) group: u32,
    pub(super) name: GroupId,
}

/// A contiguous byte range of one segment, and the entries in it.
struct ReadSpan {
    segment: Arc<Segment>,
    /// The file offset at which the span starts. It is four bytes before the first entry, because
    /// those bytes hold the previous record's checksum, which seeds the checksum of that entry.
    start: u64,
    end: u64,
    /// The file offset of each entry.
    offsets: Vec<u32>,
    /// A copy of the bytes, if they have not been written to the file yet.
    bytes: Option<Vec<u8>>,
    /// The generation of the group's offset index when the span was located. The generation
    /// increases whenever entries are removed.
    generation: u64,
}

impl LogReader for GroupReader {
    fn read(
        &self,
        from: LogIndex,
        limit: ReadLimit,
        out: &mut Vec<LogEntry>,
    ) -> Result<(), StorageError> {
        let start_len = out.len();
        let mut generation = None;
        loop {
            let (count, bytes) = self.totals(&out[start_len..]);
            if count > 0 && (count >= limit.entries || bytes >= limit.bytes) {
                return Ok(());
            }
            let remaining_limit = ReadLimit {
                entries: limit.entries.saturating_sub(count),
                bytes: limit.bytes.saturating_sub(bytes),
            };
            let next = from.0.saturating_add(count as u64);
            let Some(span) = self.next_span(next, remaining_limit)? else { return Ok(()) };
            let expected_generation = *generation.get_or_insert(span.generation);
            let result = self.decode(span, next, remaining_limit, out);
            // Retry after a concurrent truncation: the bytes may have been overwritten, and entries
            // from before and after the truncation must not be mixed.
            if self.generation() != expected_generation {
                out.truncate(start_len);
                generation = None;
                continue;
            }
            result?;
        }
    }
}

impl GroupReader {
    /// Returns the number of entries and the total size of their payloads.
    fn totals(&self, entries: &[LogEntry]) -> (usize, usize) {
        (entries.len(), entries.iter().map(|entry| entry.data.len()).sum())
    }

    fn generation(&self) -> u64 {
        let state = self.shared.lock();
        state.groups.get(&self.group).map_or(0, super::index::GroupIndex::generation)
    }

    /// Locates the next span to read, and copies its bytes if they are not in the file yet.
    fn next_span(&self, from: u64, limit: ReadLimit) -> Result<Option<ReadSpan>, StorageError> {
        let state = self.shared.lock();
        if let Some(error) = &state.failure {
            return Err(error.clone());
        }
        let group_index = state.groups.get(&self.group).expect("reader's group is registered");
        // A run is a sequence of consecutive entries in one segment.
        let Some((run, position_in_run)) = group_index.find(from) else { return Ok(None) };
        let offsets = run.offsets(position_in_run);
        let first_offset = u64::from(offsets[0]);
        let max_offset = first_offset
            + (limit.bytes.min(CHUNK_BYTES) + RECORD_HEADER_BYTES + RECORD_TRAILER_BYTES) as u64;
        let max_entries = limit.entries.clamp(1, CHUNK_ENTRIES);
        let count = offsets[..max_entries.min(offsets.len())]
            .partition_point(|&offset| u64::from(offset) <= max_offset)
            .max(1);
        let start = first_offset - RECORD_TRAILER_BYTES as u64;
        let end = run.entry_end(position_in_run + count - 1);
        // `tail` is the write buffer at the end of the WAL. `locate` may return only a prefix of
        // the range, if the range is partly in the file and partly in memory.
        let (bytes, end) = match state.tail.locate(&run.segment, start, end) {
            Location::InMemory(bytes) => (Some(bytes), end),
            Location::InFile(end) => (None, end),
        };
        let readable_end = bytes.as_ref().map_or(end, |bytes| start + bytes.len() as u64);
        let offsets = offsets[..count]
            .iter()
            .copied()
            .filter(|&offset| u64::from(offset) < readable_end)
            .collect();
        let segment = Arc::clone(&run.segment);
        let generation = group_index.generation();
        Ok(Some(ReadSpan { segment, start, end, offsets, bytes, generation }))
    }

    fn decode(
        &self,
        mut span: ReadSpan,
        first_index: u64,
        limit: ReadLimit,
        out: &mut Vec<LogEntry>,
    ) -> Result<(), StorageError> {
        let bytes = Bytes::from(span.read_bytes()?);
        let mut payload_bytes = 0;
        for (index, &offset) in (first_index..).zip(&span.offsets) {
            let position = (u64::from(offset) - span.start) as usize;
            let entry = self.decode_entry(&bytes, position, index).map_err(|reason| {
                corruption_error(
                    &span.segment.path,
                    u64::from(offset),
                    self.name.as_str(),
                    index,
                    reason,
                )
            })?;
            payload_bytes += entry.data.len();
            out.push(entry);
            if payload_bytes >= limit.bytes {
                break;
            }
        }
        Ok(())
    }

    fn decode_entry(
        &self,
        bytes: &Bytes,
        position: usize,
        index: u64,
    ) -> Result<LogEntry, &'static str> {
        let record = bytes.get(position..).ok_or("truncated record")?;
        let record = Record::parse(record, get_u32(bytes, position - RECORD_TRAILER_BYTES))
            .map_err(RecordError::reason)?;
        if (record.group, record.index) != (self.group, index) {
            return Err("record has an unexpected group or index");
        }
        record.entry(bytes, position)
    }
}

impl ReadSpan {
    fn read_bytes(&mut self) -> Result<Vec<u8>, StorageError> {
        if let Some(bytes) = self.bytes.take() {
            return Ok(bytes);
        }
        let length = usize::try_from(self.end - self.start).expect("span is within one segment");
        let mut bytes = vec![0; length];
        let path = &self.segment.path;
        let len = self.segment.file()?.read_at(self.start, &mut bytes);
        let len =
            len.map_err(|error| StorageError::io(format!("read {}", path.display()), error))?;
        bytes.truncate(len);
        Ok(bytes)
    }
}

/// The maximum number of bytes in a single file read.
const CHUNK_BYTES: usize = 4 << 20;
/// The maximum number of entries in a single file read.
const CHUNK_ENTRIES: usize = 16 * 1024;
