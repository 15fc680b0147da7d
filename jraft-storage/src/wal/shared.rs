//! State shared by the writer and the readers: the groups, the segments and the unwritten batches.

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::sync::Arc;

use jraft_spi::LogEntry;
use jraft_spi::sim::threshold;
use jraft_spi::storage::StorageError;
use parking_lot::{Mutex, MutexGuard};

use super::format::{ALIGN, BATCH_HEADER_BYTES, BatchHeader, Position, extend_chain};
use super::groups::Groups;
use super::index::StoredRecord;
use super::record::{self, Header, Kind, RECORD_HEADER_BYTES, to_u32};
use super::segment::Segment;

/// Number of pending bytes from which a batch is written without waiting for a sync.
pub(super) fn max_pending_bytes() -> usize {
    threshold("wal_batch_bytes", 1 << 20)
}

/// The shared state. Its lock is never held during I/O.
pub(super) struct Shared {
    /// The directory of the segments.
    pub(super) dir: PathBuf,
    state: Mutex<State>,
}

pub(super) struct State {
    pub(super) groups: Groups,
    /// The segments in use, by sequence number. The last one is active.
    pub(super) segments: BTreeMap<u64, Arc<Segment>>,
    pub(super) tail: Tail,
    /// The first failure, or a "closed" error. Once it is set, all operations return it. Nothing is
    /// retried, because after a failed fsync, a second fsync can succeed without writing the data.
    pub(super) failure: Option<StorageError>,
}

/// How much of a segment a record may use. The end of each segment is reserved, so that records
/// that free space can be written although a full disk prevents the next segment.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Priority {
    /// Like `Copy`, but has no room while [`Tail::is_reserved`] is set.
    Normal,
    /// For copies. Leaves the whole reserve unused.
    Copy,
    /// For compaction, removal and repair. Leaves a quarter of the reserve for `Release`.
    High,
    /// For the record that allows a segment to be recycled.
    Release,
}

/// The end of the log: the pending batch, which collects new records in memory, and the batch that
/// is being written.
pub(super) struct Tail {
    pub(super) segment: Arc<Segment>,
    /// Offset of the pending batch.
    offset: u64,
    /// The pending batch, including space for its header. Empty if nothing is pending.
    bytes: Vec<u8>,
    /// The checksum chain before the pending batch.
    chain_before: u32,
    /// The checksum chain after the last record.
    chain: u32,
    /// Set until the writer has checked that it has another file to copy entries to. If it has
    /// none, the rest of this segment is reserved for copies, which free older segments.
    is_reserved: bool,
    /// The batch that is being written to the file.
    in_flight: Option<SealedBatch>,
}

/// A complete batch, including its header and its padding.
#[derive(Clone)]
pub(super) struct SealedBatch {
    /// Offset in the active segment.
    pub(super) offset: u64,
    pub(super) bytes: Arc<Vec<u8>>,
}

impl SealedBatch {
    /// Returns the offset of the next batch.
    pub(super) fn end(&self) -> u64 {
        self.offset + self.bytes.len() as u64
    }
}

impl Shared {
    pub(super) fn new(dir: PathBuf, state: State) -> Self {
        Self { dir, state: Mutex::new(state) }
    }

    pub(super) fn lock(&self) -> MutexGuard<'_, State> {
        self.state.lock()
    }
}

impl State {
    #[inline]
    pub(super) fn check_not_failed(&self) -> Result<(), StorageError> {
        match &self.failure {
            Some(error) => Err(error.clone()),
            None => Ok(()),
        }
    }

    /// Encodes entries into the pending batch until the segment is full or [`max_pending_bytes`]
    /// are pending. Returns how many were encoded. They are new entries if `priority` is `Normal`,
    /// and otherwise copies.
    #[inline]
    pub(super) fn buffer_entries(
        &mut self,
        priority: Priority,
        group: u32,
        entries: &[LogEntry],
    ) -> usize {
        let Groups { by_number, live, .. } = &mut self.groups;
        let group_count = by_number.len();
        let index = &mut by_number.get_mut(&group).expect("the writer's group exists").index;
        let mut rest = entries;
        while self.tail.pending_bytes() < max_pending_bytes() {
            let room = self.tail.room(priority, group_count);
            let run = &rest[..record::run_length(rest, room)];
            let (Some(first), Some(last)) = (run.first(), run.last()) else { break };
            rest = &rest[run.len()..];
            let kind = match priority {
                Priority::Normal if first.conf.is_some() => Kind::Configuration,
                Priority::Normal => Kind::Append,
                _ => Kind::Copy,
            };
            let header = Header {
                kind,
                group,
                count: to_u32(run.len()),
                a: first.id.index.0,
                b: first.id.term.0,
            };
            assert!(
                header.entry_indexes().end - 1 == last.id.index.0
                    && header.term() == last.id.term.0,
                "a record must hold consecutive entries of one term"
            );

            let at = Position::new(self.tail.segment.sequence(), self.tail.end());
            self.tail.push_with(&header, |out| {
                for entry in run {
                    record::encode_entry(out, entry);
                }
            });
            let record = StoredRecord { header: &header, at, bytes: self.tail.end() - at.offset };
            if kind == Kind::Copy {
                index.relocate(record, live);
            } else {
                index.append(record, live);
            }
        }
        entries.len() - rest.len()
    }

    /// Returns whether `segment` is the oldest one with live entries, and they take at most half of
    /// what is left of the reserve. Copying them there frees that segment.
    pub(super) fn can_free_with_reserve(&self, segment: u64) -> bool {
        let room = self.tail.room(Priority::High, self.groups.by_number.len()) as u64;
        let oldest = self.groups.live.by_segment.first_key_value();
        oldest.is_some_and(|(&oldest, &bytes)| oldest == segment && bytes <= room / 2)
    }

    /// Appends a record to the pending batch if it fits in the segment. Returns whether it did.
    pub(super) fn try_push(&mut self, header: &Header, body: &[u8], priority: Priority) -> bool {
        let room = self.tail.room(priority, self.groups.by_number.len());
        let fits = RECORD_HEADER_BYTES + body.len() <= room;
        if fits {
            self.tail.push(header, body);
        }
        fits
    }
}

impl Tail {
    /// Creates an empty tail at `offset` of `segment`, where the checksum chain is `chain`.
    pub(super) fn new(segment: Arc<Segment>, offset: u64, chain: u32) -> Self {
        Self {
            segment,
            offset,
            bytes: Vec::new(),
            chain_before: chain,
            chain,
            is_reserved: true,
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

    /// Returns whether the rest of the segment is reserved for copies.
    pub(super) const fn is_reserved(&self) -> bool {
        self.is_reserved
    }

    /// Admits new entries to the segment.
    pub(super) const fn end_reservation(&mut self) {
        self.is_reserved = false;
    }

    /// Returns the size of the largest record that fits in the segment.
    fn room(&self, priority: Priority, group_count: usize) -> usize {
        let size = self.segment.header.file_size;
        let reserved_bytes = match priority {
            Priority::Normal if self.is_reserved => size,
            Priority::Normal | Priority::Copy => Segment::reserved_bytes(size, group_count),
            Priority::High => Segment::reserved_bytes(size, group_count) / 4,
            Priority::Release => 0,
        };
        size.saturating_sub(reserved_bytes + self.end()) as usize
    }

    /// Appends a record to the pending batch. It must fit in the segment.
    pub(super) fn push(&mut self, header: &Header, body: &[u8]) {
        self.push_with(header, |out| out.extend_from_slice(body));
    }

    #[inline]
    fn push_with(&mut self, header: &Header, encode_body: impl FnOnce(&mut Vec<u8>)) {
        if self.bytes.is_empty() {
            // `seal` writes the header.
            self.bytes.resize(BATCH_HEADER_BYTES, 0);
            self.chain_before = self.chain;
        }
        let offset = self.end();
        let seed = self.segment.checksum_seed;
        let checksum = record::encode(&mut self.bytes, offset, seed, header, encode_body);
        self.chain = extend_chain(self.chain, checksum);
    }

    /// Moves the tail to `offset` of an empty segment.
    pub(super) fn switch_segment(&mut self, segment: Arc<Segment>, offset: u64) {
        assert!(self.bytes.is_empty(), "pending batch must be written before switching segments");
        self.offset = offset;
        self.chain = segment.checksum_seed;
        self.is_reserved = true;
        self.segment = segment;
    }

    /// Finalizes the pending batch and returns it for writing. The batch remains readable from
    /// memory while the write is in flight. `durable` is the position up to which the log has been
    /// fsynced; it is stored in the batch's header.
    pub(super) fn seal(&mut self, durable: Position) -> Option<SealedBatch> {
        if self.bytes.is_empty() {
            return None;
        }
        let length =
            u32::try_from(self.bytes.len() - BATCH_HEADER_BYTES).expect("batch fits in a segment");
        let header = BatchHeader {
            offset: self.offset,
            length,
            durable,
            chain_before: self.chain_before,
            chain_after: self.chain,
        };
        assert!(self.in_flight.is_none(), "only one batch may be in flight");
        assert!(header.end() <= self.segment.header.file_size, "a batch must fit in its segment");
        assert!(
            durable <= Position::new(self.segment.sequence(), self.offset),
            "the durable watermark must not be after the start of its batch"
        );

        self.bytes[..BATCH_HEADER_BYTES]
            .copy_from_slice(&header.encode(self.segment.checksum_seed));
        self.bytes.resize(self.bytes.len().next_multiple_of(ALIGN as usize), 0);
        let batch =
            SealedBatch { offset: self.offset, bytes: Arc::new(std::mem::take(&mut self.bytes)) };
        self.offset = batch.end();
        self.in_flight = Some(batch.clone());
        Some(batch)
    }

    /// Completes the in-flight write. Readers now use the file, so the buffer can be reused.
    pub(super) fn finish_write(&mut self, batch: SealedBatch) {
        self.in_flight = None;
        if let Ok(mut bytes) = Arc::try_unwrap(batch.bytes)
            && bytes.capacity() <= MAX_REUSED_BUFFER_BYTES
            && self.bytes.is_empty()
        {
            bytes.clear();
            self.bytes = bytes;
        }
    }

    /// Splits the bytes `start..end` of a segment into those in the file and those only in memory.
    /// Returns the offset at which the former end, and a copy of the latter.
    pub(super) fn unwritten(&self, segment: u64, start: u64, end: u64) -> (u64, Vec<u8>) {
        let mut file_end = end;
        let mut copy = Vec::new();
        if segment == self.segment.sequence() {
            let in_flight = self.in_flight.as_ref().map(|batch| (batch.offset, &batch.bytes[..]));
            let pending = (self.offset, &self.bytes[..]);
            for (offset, bytes) in in_flight.into_iter().chain([pending]) {
                let position = |at: u64| (at.saturating_sub(offset) as usize).min(bytes.len());
                copy.extend_from_slice(&bytes[position(start)..position(end)]);
                file_end = file_end.min(offset);
            }
        }
        (file_end.max(start), copy)
    }
}

/// Maximum capacity of a buffer that is reused, so that a huge entry does not pin its memory.
const MAX_REUSED_BUFFER_BYTES: usize = 8 << 20;
