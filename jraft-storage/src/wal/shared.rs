//! State shared by the writer and the readers: the entry index and the unwritten batches.

use std::collections::BTreeMap;
use std::sync::Arc;

use jraft_spi::entity::LogEntry;
use jraft_spi::storage::StorageError;
use parking_lot::{Mutex, MutexGuard};

use super::format::{ALIGN, BATCH_HEADER_BYTES, BatchHeader, Position};
use super::index::GroupIndex;
use super::record::{self, Kind};
use super::segment::Segment;

/// The shared state. Its lock is never held during I/O.
pub(super) struct Shared {
    state: Mutex<State>,
}

pub(super) struct State {
    /// The entry locations of each Raft group, by the number that identifies the group in this log.
    pub(super) groups: BTreeMap<u32, GroupIndex>,
    pub(super) tail: Tail,
    /// The first failure, or a "closed" error. Once it is set, all operations return it. Nothing is
    /// retried, because after a failed fsync, a second fsync can succeed without writing the data.
    pub(super) failure: Option<StorageError>,
}

/// The end of the log: the pending batch, which collects new records in memory, and the batch that
/// is being written.
pub(super) struct Tail {
    pub(super) segment: Arc<Segment>,
    /// Offset of the pending batch.
    offset: u64,
    /// The pending batch, including space for its header. Empty if nothing is pending.
    bytes: Vec<u8>,
    record_count: u32,
    /// Checksum of the last record before the pending batch.
    checksum_before_batch: u32,
    /// Checksum of the last record. The checksums form a chain: each depends on the previous one.
    last_checksum: u32,
    /// Offset and bytes of the batch that is being written to the file.
    in_flight: Option<(u64, Arc<Vec<u8>>)>,
}

impl Shared {
    pub(super) fn new(groups: BTreeMap<u32, GroupIndex>, tail: Tail) -> Self {
        Self { state: Mutex::new(State { groups, tail, failure: None }) }
    }

    pub(super) fn lock(&self) -> MutexGuard<'_, State> {
        self.state.lock()
    }
}

impl State {
    /// Encodes entries into the pending batch until the segment is full or `max_pending` bytes are
    /// pending. Returns how many were encoded.
    pub(super) fn buffer_entries(
        &mut self,
        group: u32,
        entries: &[LogEntry],
        max_pending: usize,
    ) -> Result<usize, StorageError> {
        let index = self.groups.get_mut(&group).expect("writer's group is registered");
        let tail = &mut self.tail;
        let limit = tail.segment.header.file_size;
        for (count, entry) in entries.iter().enumerate() {
            let length = record::entry_length(entry)?;
            let offset = tail.end();
            let end = tail.end() + length as u64;
            if end > limit || tail.bytes.len() >= max_pending {
                return Ok(count);
            }
            tail.start_batch();
            tail.last_checksum =
                record::encode_entry(&mut tail.bytes, tail.last_checksum, group, length, entry);
            tail.record_count += 1;
            index.push(&tail.segment, entry.id.index.0, offset, end);
        }
        Ok(entries.len())
    }
}

impl Tail {
    /// Creates an empty tail at `offset` of `segment`. The first record's checksum is chained to
    /// `last_checksum`.
    pub(super) fn new(segment: Arc<Segment>, offset: u64, last_checksum: u32) -> Self {
        let bytes = Vec::new();
        Self {
            segment,
            offset,
            bytes,
            record_count: 0,
            checksum_before_batch: last_checksum,
            last_checksum,
            in_flight: None,
        }
    }

    /// Returns the offset of the next record.
    pub(super) fn end(&self) -> u64 {
        let pending_bytes = self.bytes.len().max(BATCH_HEADER_BYTES);
        self.offset + pending_bytes as u64
    }

    /// Returns the number of pending bytes.
    pub(super) fn pending_bytes(&self) -> usize {
        self.bytes.len()
    }

    /// Starts a batch if none is pending.
    fn start_batch(&mut self) {
        if self.bytes.is_empty() {
            self.bytes.resize(BATCH_HEADER_BYTES, 0);
            // The rest of the header is filled in by `seal`, but its last field, the preceding
            // checksum, is set now: readers need it to verify the batch's first record.
            self.bytes[BATCH_HEADER_BYTES - 4..].copy_from_slice(&self.last_checksum.to_le_bytes());
            (self.checksum_before_batch, self.record_count) = (self.last_checksum, 0);
        }
    }

    /// Appends a control record, which is a record other than a log entry, to the pending batch.
    pub(super) fn push_control(
        &mut self,
        kind_and_group: (Kind, u32),
        index_and_term: (u64, u64),
        extra_and_payload: (&[u8], &[u8]),
    ) {
        self.start_batch();
        self.last_checksum = record::encode_control(
            &mut self.bytes,
            self.last_checksum,
            kind_and_group,
            index_and_term,
            extra_and_payload,
        );
        self.record_count += 1;
    }

    /// Moves the tail to `offset` of `segment`. Returns the checksum of the last record in the
    /// previous segment.
    pub(super) fn switch_segment(&mut self, segment: Arc<Segment>, offset: u64) -> u32 {
        assert!(self.bytes.is_empty(), "pending batch must be written before switching segments");
        self.offset = offset;
        let seed = segment.checksum_seed;
        self.segment = segment;
        std::mem::replace(&mut self.last_checksum, seed)
    }

    /// Finalizes the pending batch and returns its offset and bytes for writing. The batch remains
    /// readable from memory while the write is in flight. `durable` is the position up to which the
    /// log has been fsynced; it is stored in the batch's header.
    pub(super) fn seal(&mut self, durable: Position) -> Option<(u64, Arc<Vec<u8>>)> {
        if self.bytes.is_empty() {
            return None;
        }
        let offset = self.offset;
        let length =
            u32::try_from(self.bytes.len() - BATCH_HEADER_BYTES).expect("batch fits in a segment");
        let header = BatchHeader {
            offset,
            length,
            record_count: self.record_count,
            durable,
            previous_checksum: self.checksum_before_batch,
        };
        self.bytes[..BATCH_HEADER_BYTES]
            .copy_from_slice(&header.encode(self.segment.checksum_seed));
        self.bytes.resize(self.bytes.len().next_multiple_of(ALIGN as usize), 0);
        self.offset += self.bytes.len() as u64;
        let batch = (offset, Arc::new(std::mem::take(&mut self.bytes)));
        self.in_flight = Some(batch.clone());
        Some(batch)
    }

    /// Completes the in-flight write. Readers now use the file, so the buffer can be reused.
    pub(super) fn finish_write(&mut self, batch: Arc<Vec<u8>>) {
        self.in_flight = None;
        if let Ok(mut bytes) = Arc::try_unwrap(batch)
            && bytes.capacity() <= MAX_REUSED_BUFFER_BYTES
            && self.bytes.is_empty()
        {
            bytes.clear();
            self.bytes = bytes;
        }
    }

    /// Determines where the bytes `start..end` of `segment` can be read. The result may cover only
    /// a prefix of the range.
    pub(super) fn locate(&self, segment: &Arc<Segment>, start: u64, end: u64) -> Location {
        if !Arc::ptr_eq(segment, &self.segment) {
            return Location::InFile(end);
        }
        let mut boundary = self.offset;
        if start >= self.offset {
            return Location::InMemory(copy_range(&self.bytes, self.offset, start, end));
        }
        if let Some((offset, bytes)) = &self.in_flight {
            if start >= *offset {
                return Location::InMemory(copy_range(bytes, *offset, start, end));
            }
            boundary = *offset;
        }
        Location::InFile(end.min(boundary))
    }
}

/// Where a byte range can be read: from a copy of the unwritten bytes, or from the file up to the
/// given offset.
pub(super) enum Location {
    InMemory(Vec<u8>),
    InFile(u64),
}

/// Copies the file range `start..end` from `bytes`, which begins at file offset `offset`. The range
/// is cut off at the end of `bytes`.
fn copy_range(bytes: &[u8], offset: u64, start: u64, end: u64) -> Vec<u8> {
    let to_index = |position: u64| (position - offset).min(bytes.len() as u64) as usize;
    bytes[to_index(start)..to_index(end)].to_vec()
}

/// Maximum capacity of a buffer that is reused, so that a huge entry does not pin its memory.
const MAX_REUSED_BUFFER_BYTES: usize = 8 << 20;
