//! Reads a group's entries from segment files or from the write buffer. Safe to use from any
//! thread.

use std::sync::Arc;

use bytes::Bytes;
use jraft_spi::entity::{GroupId, LogEntry, LogIndex};
use jraft_spi::storage::{LogReader, ReadLimit, StorageError};

use super::format::get_u32;
use super::record::{RECORD_HEADER, RECORD_TRAILER, Record, RecordError};
use super::segment::{Segment, corruption_error};
use super::shared::{Location, Shared};

pub(super) struct GroupReader {
    pub(super) shared: Arc<Shared>,
    pub(super) group: u32,
    pub(super) name: GroupId,
}

/// A contiguous byte range of one segment, and the entries in it.
struct ReadSpan {
    segment: Arc<Segment>,
    /// Starts four bytes before the first entry, to include the initial value of its checksum.
    start: u64,
    end: u64,
    offsets: Vec<u32>,
    /// A copy of the bytes, if they have not been written to the file yet.
    bytes: Option<Vec<u8>>,
    generation: u64,
}

impl LogReader for GroupReader {
    fn read(
        &self,
        from: LogIndex,
        limit: ReadLimit,
        out: &mut Vec<LogEntry>,
    ) -> Result<(), StorageError> {
        let begin = out.len();
        let mut generation = None;
        loop {
            let (count, bytes) = self.totals(&out[begin..]);
            if count > 0 && (count >= limit.entries || bytes >= limit.bytes) {
                return Ok(());
            }
            let rest = ReadLimit {
                entries: limit.entries.saturating_sub(count),
                bytes: limit.bytes.saturating_sub(bytes),
            };
            let next = from.0.saturating_add(count as u64);
            let Some(span) = self.plan(next, rest)? else { return Ok(()) };
            let expected = *generation.get_or_insert(span.generation);
            let read = self.decode(span, next, rest, out);
            // Retry after a concurrent truncation: the bytes may have been overwritten, and entries
            // from before and after the truncation must not be mixed.
            if self.generation() != expected {
                out.truncate(begin);
                generation = None;
                continue;
            }
            read?;
        }
    }
}

impl GroupReader {
    fn totals(&self, read: &[LogEntry]) -> (usize, usize) {
        (read.len(), read.iter().map(|entry| entry.data.len()).sum())
    }

    fn generation(&self) -> u64 {
        let state = self.shared.lock();
        state.groups.get(&self.group).map_or(0, super::index::GroupIndex::generation)
    }

    /// Locates the next span to read, and copies its bytes if they are not in the file yet.
    fn plan(&self, from: u64, limit: ReadLimit) -> Result<Option<ReadSpan>, StorageError> {
        let state = self.shared.lock();
        if let Some(error) = &state.failed {
            return Err(error.clone());
        }
        let index = state.groups.get(&self.group).expect("reader's group is registered");
        let Some((run, at)) = index.find(from) else { return Ok(None) };
        let offsets = run.offsets(at);
        let first = u64::from(offsets[0]);
        let reach = first + (limit.bytes.min(CHUNK_BYTES) + RECORD_HEADER + RECORD_TRAILER) as u64;
        let wanted = limit.entries.clamp(1, CHUNK_ENTRIES);
        let count = offsets[..wanted.min(offsets.len())]
            .partition_point(|&offset| u64::from(offset) <= reach)
            .max(1);
        let start = first - RECORD_TRAILER as u64;
        let end = run.end_of(at + count - 1);
        let (bytes, end) = match state.tail.locate(&run.segment, start, end) {
            Location::InMemory(bytes) => (Some(bytes), end),
            Location::InFile(end) => (None, end),
        };
        let held = bytes.as_ref().map_or(end, |bytes| start + bytes.len() as u64);
        let offsets = offsets[..count].iter().copied().filter(|&at| u64::from(at) < held).collect();
        let segment = Arc::clone(&run.segment);
        let generation = index.generation();
        Ok(Some(ReadSpan { segment, start, end, offsets, bytes, generation }))
    }

    fn decode(
        &self,
        mut span: ReadSpan,
        first: u64,
        limit: ReadLimit,
        out: &mut Vec<LogEntry>,
    ) -> Result<(), StorageError> {
        let bytes = Bytes::from(span.bytes()?);
        let mut payload = 0;
        for (index, &offset) in (first..).zip(&span.offsets) {
            let at = (u64::from(offset) - span.start) as usize;
            let entry = self.entry(&bytes, at, index).map_err(|reason| {
                corruption_error(
                    &span.segment.path,
                    u64::from(offset),
                    self.name.as_str(),
                    index,
                    reason,
                )
            })?;
            payload += entry.data.len();
            out.push(entry);
            if payload >= limit.bytes {
                break;
            }
        }
        Ok(())
    }

    fn entry(&self, bytes: &Bytes, at: usize, index: u64) -> Result<LogEntry, &'static str> {
        let record = bytes.get(at..).ok_or("truncated record")?;
        let record = Record::parse(record, get_u32(bytes, at - RECORD_TRAILER))
            .map_err(RecordError::reason)?;
        if (record.group, record.index) != (self.group, index) {
            return Err("record has an unexpected group or index");
        }
        record.entry(bytes, at)
    }
}

impl ReadSpan {
    fn bytes(&mut self) -> Result<Vec<u8>, StorageError> {
        if let Some(bytes) = self.bytes.take() {
            return Ok(bytes);
        }
        let length = usize::try_from(self.end - self.start).expect("span is within one segment");
        let mut bytes = vec![0; length];
        let path = &self.segment.path;
        let read = self.segment.file()?.read_at(self.start, &mut bytes);
        let read =
            read.map_err(|error| StorageError::io(format!("read {}", path.display()), error))?;
        bytes.truncate(read);
        Ok(bytes)
    }
}

/// Limits for a single file read.
const CHUNK_BYTES: usize = 4 << 20;
const CHUNK_ENTRIES: usize = 16 * 1024;
