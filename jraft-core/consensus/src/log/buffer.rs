//! The entries that are still needed in memory, stored in the batches in which they arrived.
//!
//! Batches are reference counted and shared by the log writer, the requests to peers and the state
//! machine, so each entry is stored once. Corresponds to `LogManagerImpl#logsInMemory` in
//! SOFAJRaft.

use std::collections::VecDeque;

use jraft_spi::message::{EntryBatch, SharedEncoding};
use jraft_spi::{LogEntry, LogIndex};
use smallvec::SmallVec;

/// Consecutive slices. With many groups there is usually one.
pub type EntrySlices = SmallVec<EntrySlice, 1>;

/// A non-empty range of entries in a shared batch.
#[derive(Clone, Debug)]
pub struct EntrySlice {
    batch: EntryBatch,
    /// The index of the first entry. Reading it from the batch would often miss the CPU cache.
    first: LogIndex,
    start_offset: usize,
    end_offset: usize,
}

impl EntrySlice {
    /// Creates a slice that covers `batch`.
    ///
    /// # Panics
    ///
    /// Panics if `batch` is empty.
    pub fn new(batch: EntryBatch) -> Self {
        assert!(!batch.is_empty(), "a slice must not be empty");
        let first = batch.entries()[0].id.index;
        let end_offset = batch.len();
        Self { batch, first, start_offset: 0, end_offset }
    }

    /// Returns the entries, which have consecutive indexes.
    #[inline]
    pub fn entries(&self) -> &[LogEntry] {
        &self.batch.entries()[self.start_offset..self.end_offset]
    }

    pub(crate) fn first(&self) -> LogIndex {
        self.first
    }

    pub(crate) fn last(&self) -> LogIndex {
        LogIndex(self.first.0 + (self.end_offset - self.start_offset - 1) as u64)
    }

    /// Returns the intersection with `first..=last`, or `None` if it is empty.
    pub(crate) fn between(&self, first: LogIndex, last: LogIndex) -> Option<Self> {
        let start = self.first().max(first);
        let end = self.last().min(last);
        if start > end {
            return None;
        }
        let start_offset = self.start_offset + (start.0 - self.first().0) as usize;
        let end_offset = start_offset + (end.0 - start.0) as usize + 1;
        Some(Self { batch: self.batch.clone(), first: start, start_offset, end_offset })
    }

    /// Returns the underlying batch if the slice covers all of it.
    fn as_batch(&self) -> Option<&EntryBatch> {
        (self.start_offset == 0 && self.end_offset == self.batch.len()).then_some(&self.batch)
    }

    pub(crate) fn estimated_bytes(&self) -> usize {
        self.entries().iter().map(LogEntry::estimated_bytes).sum()
    }
}

/// The size limits of a batch. The first entry is always accepted.
#[derive(Clone, Copy, Debug)]
pub(crate) struct BatchLimit {
    pub(crate) entries: usize,
    /// Soft limit on payload bytes: no entry is added once it is reached.
    pub(crate) bytes: usize,
    /// Hard limit on the estimated total size in bytes. It keeps a request within the maximum RPC
    /// frame size, because a larger request could never be sent.
    pub(crate) frame_bytes: usize,
}

/// Soft limit on the peer IDs in the configuration entries of a batch. They are not payload, and
/// the receiver rejects a request with more than 8 MiB of entry metadata.
const MAX_BATCH_PEERS: usize = 1024;

/// Tracks the size of a batch that is being built.
#[derive(Debug)]
pub(crate) struct BatchSizer {
    limit: BatchLimit,
    count: usize,
    bytes: usize,
    frame_bytes: usize,
    peers: usize,
}

impl BatchSizer {
    pub(crate) const fn new(limit: BatchLimit) -> Self {
        Self { limit, count: 0, bytes: 0, frame_bytes: 0, peers: 0 }
    }

    /// Adds `entry` to the totals if it fits into the batch, and returns whether it did.
    pub(crate) fn try_add(&mut self, entry: &LogEntry) -> bool {
        let limit = self.limit;
        let frame_bytes = self.frame_bytes + entry.estimated_bytes();
        let is_full = self.count >= limit.entries
            || self.bytes >= limit.bytes
            || self.peers >= MAX_BATCH_PEERS
            || frame_bytes > limit.frame_bytes;
        if self.count > 0 && is_full {
            return false;
        }
        self.count += 1;
        self.bytes += entry.data.len();
        self.frame_bytes = frame_bytes;
        self.peers += entry.conf.as_ref().map_or(0, |conf| conf.iter().count());
        true
    }
}

#[derive(Debug)]
struct BufferedSlice {
    slice: EntrySlice,
    bytes: usize,
    /// The wire encoding of this slice, shared by the requests that carry the slice. The encoding
    /// contains a copy of the payloads, which the `bytes` field does not count. `SharedEncoding` is
    /// therefore a weak reference: the copy is freed when the last of those requests is dropped.
    encoding: SharedEncoding,
}

/// A contiguous suffix of the log.
#[derive(Debug, Default)]
pub(crate) struct LogBuffer {
    slices: VecDeque<BufferedSlice>,
    bytes: usize,
    /// The last batch that `batch` had to build from copies of the entries. It is cached because
    /// the next peer usually needs the same batch.
    last_built: Option<(EntryBatch, SharedEncoding)>,
}

impl LogBuffer {
    /// Returns the first index in memory.
    pub(crate) fn first(&self) -> Option<LogIndex> {
        self.slices.front().map(|buffered| buffered.slice.first())
    }

    /// Returns the estimated memory usage.
    pub(crate) const fn bytes(&self) -> usize {
        self.bytes
    }

    /// Appends entries.
    pub(crate) fn push(&mut self, slice: EntrySlice) {
        if let Some(last) = self.slices.back() {
            assert_eq!(
                last.slice.last().next(),
                slice.first(),
                "buffered entries must be contiguous"
            );
        }
        let bytes = slice.estimated_bytes();
        self.bytes += bytes;
        self.slices.push_back(BufferedSlice { slice, bytes, encoding: SharedEncoding::default() });
    }

    /// Removes the entries after `last_kept`.
    pub(crate) fn truncate_suffix(&mut self, last_kept: LogIndex) {
        self.last_built = None;
        while let Some(BufferedSlice { slice, bytes, .. }) =
            self.slices.pop_back_if(|buffered| buffered.slice.last() > last_kept)
        {
            self.bytes -= bytes;
            if let Some(retained_slice) = slice.between(slice.first(), last_kept) {
                self.push(retained_slice);
            }
        }
    }

    /// Evicts the batches that end at or before `upto`.
    pub(crate) fn evict(&mut self, upto: LogIndex) {
        while let Some(evicted) = self.slices.pop_front_if(|oldest| oldest.slice.last() <= upto) {
            self.bytes -= evicted.bytes;
        }
        if self.slices.is_empty() {
            self.last_built = None;
        }
    }

    /// Returns the slices that cover `first..=last`, all of which must be in memory.
    pub(crate) fn slices(&self, first: LogIndex, last: LogIndex) -> EntrySlices {
        let position = self.position(first);
        let later_slices = self.slices.range(position..).map(|buffered| &buffered.slice);
        later_slices
            .take_while(|slice| slice.first() <= last)
            .filter_map(|slice| slice.between(first, last))
            .collect()
    }

    /// Returns a batch that starts at `from`, which must be in memory. Reuses a stored batch if it
    /// consists of exactly the entries that fit within `limit`, and builds a new one otherwise.
    pub(crate) fn batch(&mut self, from: LogIndex, limit: BatchLimit) -> EntryBatch {
        let position = self.position(from);
        let count = self.count_fitting(position, from, limit);

        let BufferedSlice { slice, encoding, .. } = &mut self.slices[position];
        if let Some(stored_batch) = slice.as_batch()
            && stored_batch.len() == count
            && slice.first() == from
        {
            return stored_batch.for_request(encoding);
        }
        if let Some((batch, encoding)) = &mut self.last_built
            && batch.entries()[0].id.index == from
            && batch.len() == count
        {
            return batch.for_request(encoding);
        }

        let entries = self.entries_from(position, from).take(count).cloned().collect();
        let (batch, encoding) =
            self.last_built.insert((EntryBatch::new(entries), SharedEncoding::default()));
        batch.for_request(encoding)
    }

    /// Iterates from index `from`, which is in the slice at `position`.
    fn entries_from(&self, position: usize, from: LogIndex) -> impl Iterator<Item = &LogEntry> {
        let skipped = (from.0 - self.slices[position].slice.first().0) as usize;
        self.slices.range(position..).flat_map(|buffered| buffered.slice.entries()).skip(skipped)
    }

    /// Returns how many entries, starting at `from`, fit into one batch.
    fn count_fitting(&self, position: usize, from: LogIndex, limit: BatchLimit) -> usize {
        let mut sizer = BatchSizer::new(limit);
        for entry in self.entries_from(position, from) {
            if !sizer.try_add(entry) {
                break;
            }
        }
        sizer.count
    }

    /// Returns the position in `slices` of the slice that contains `index`.
    fn position(&self, index: LogIndex) -> usize {
        let next_position = self.slices.partition_point(|buffered| buffered.slice.first() <= index);
        assert!(next_position > 0, "index {index} must be in memory");
        next_position - 1
    }
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;
    use jraft_spi::message::EncodedBatch;
    use jraft_spi::{EntryPeers, LogId, Term};

    use super::*;

    /// The estimated size of a test entry: the fixed overhead plus a 10-byte payload.
    const ENTRY_BYTES: usize = 196 + 10;
    const LARGE_LIMIT: BatchLimit =
        BatchLimit { entries: 100, bytes: 1 << 20, frame_bytes: 1 << 20 };

    fn slice(first: u64, count: u64) -> EntrySlice {
        let entry =
            |index| LogEntry::data(LogId::new(LogIndex(index), Term(1)), Bytes::from(vec![7; 10]));
        EntrySlice::new(EntryBatch::new((first..first + count).map(entry).collect()))
    }

    /// Returns a buffer with one slice for each pair of first index and entry count.
    fn buffer(parts: &[(u64, u64)]) -> LogBuffer {
        let mut buffer = LogBuffer::default();
        for &(first, count) in parts {
            buffer.push(slice(first, count));
        }
        buffer
    }

    fn indexes(batch: &EntryBatch) -> Vec<u64> {
        batch.entries().iter().map(|entry| entry.id.index.0).collect()
    }

    #[test]
    fn batches_cross_slices_and_respect_limits() {
        let mut buffer = buffer(&[(1, 2), (3, 3), (6, 1)]);
        assert_eq!(indexes(&buffer.batch(LogIndex(2), LARGE_LIMIT)), [2, 3, 4, 5, 6]);
        let two_entries = BatchLimit { entries: 2, ..LARGE_LIMIT };
        assert_eq!(indexes(&buffer.batch(LogIndex(4), two_entries)), [4, 5]);
        let byte_limit = BatchLimit { bytes: 15, ..LARGE_LIMIT };
        assert_eq!(indexes(&buffer.batch(LogIndex(1), byte_limit)), [1, 2]);
        let frame = BatchLimit { frame_bytes: 3 * ENTRY_BYTES, ..LARGE_LIMIT };
        assert_eq!(
            indexes(&buffer.batch(LogIndex(2), frame)),
            [2, 3, 4],
            "a batch must be able to fill the frame exactly"
        );
        let frame = BatchLimit { frame_bytes: frame.frame_bytes - 1, ..LARGE_LIMIT };
        assert_eq!(indexes(&buffer.batch(LogIndex(2), frame)), [2, 3]);
        let tiny_limit = BatchLimit { entries: 1, bytes: 0, frame_bytes: 0 };
        assert_eq!(
            indexes(&buffer.batch(LogIndex(6), tiny_limit)),
            [6],
            "the first entry must always fit"
        );
    }

    #[test]
    fn limits_peer_ids_of_batch() {
        let peers = vec!["a:1".parse().unwrap(); MAX_BATCH_PEERS / 2];
        let entry =
            LogEntry::configuration(LogId::NONE, EntryPeers { peers, ..Default::default() });
        let mut sizer = BatchSizer::new(LARGE_LIMIT);
        assert_eq!([(); 3].map(|()| sizer.try_add(&entry)), [true, true, false]);
    }

    #[test]
    fn tracks_memory_usage() {
        let mut buffer = buffer(&[(1, 2), (3, 4)]);
        assert_eq!(buffer.bytes(), 6 * ENTRY_BYTES);
        buffer.truncate_suffix(LogIndex(4));
        assert_eq!(buffer.bytes(), 4 * ENTRY_BYTES);
        buffer.evict(LogIndex(2));
        assert_eq!((buffer.bytes(), buffer.first()), (2 * ENTRY_BYTES, Some(LogIndex(3))));
        buffer.evict(LogIndex(3));
        assert_eq!(buffer.first(), Some(LogIndex(3)), "only whole batches must be evicted");
        buffer.truncate_suffix(LogIndex(2));
        assert_eq!((buffer.bytes(), buffer.first()), (0, None));
    }

    #[test]
    fn shares_built_batch_until_truncation() {
        let mut buffer = buffer(&[(1, 2), (3, 2)]);
        let is_shared = |a: &EntryBatch, b: &EntryBatch| std::ptr::eq(a.entries(), b.entries());
        let (a, b) =
            (buffer.batch(LogIndex(1), LARGE_LIMIT), buffer.batch(LogIndex(1), LARGE_LIMIT));
        assert!(is_shared(&a, &b));
        buffer.truncate_suffix(LogIndex(3));
        assert_eq!(indexes(&buffer.batch(LogIndex(1), LARGE_LIMIT)), [1, 2, 3]);
    }

    #[test]
    fn reuses_stored_batch_if_it_fits_exactly() {
        let mut buffer = buffer(&[(1, 2), (3, 3)]);
        let stored_entries = |buffer: &LogBuffer, first: u64| {
            let slice = buffer.slices(LogIndex(first), LogIndex(first)).remove(0);
            std::ptr::from_ref(slice.batch.entries())
        };
        for (first, count) in [(1, 2), (3, 3)] {
            let limit = BatchLimit { entries: count, ..LARGE_LIMIT };
            let stored_batch = buffer.batch(LogIndex(first), limit);
            assert!(
                std::ptr::eq(stored_batch.entries(), stored_entries(&buffer, first)),
                "the batch at {first} must be reused"
            );
        }
        // A partial slice must not reuse the stored batch.
        buffer.truncate_suffix(LogIndex(4));
        let part = buffer.batch(LogIndex(3), LARGE_LIMIT);
        assert_eq!(indexes(&part), [3, 4]);
        assert!(!std::ptr::eq(part.entries(), stored_entries(&buffer, 3)));
        let slice = slice(1, 4);
        for (first, last) in [(1, 3), (2, 4), (2, 3)] {
            let part = slice.between(LogIndex(first), LogIndex(last)).unwrap();
            assert!(
                part.as_batch().is_none(),
                "the range {first} to {last} must not count as the whole batch"
            );
        }
        let full_slice = slice.between(LogIndex(1), LogIndex(4)).unwrap();
        assert_eq!(full_slice.as_batch().map(EntryBatch::len), Some(4));
    }

    #[test]
    fn drops_encoding_with_last_request() {
        let mut buffer = buffer(&[(1, 2)]);
        let data = Bytes::from(vec![7; 20]);
        let encode = |_: &[LogEntry]| EncodedBatch { metas: Bytes::new(), data: data.clone() };
        for _ in 0..2 {
            let (first_request, second_request) =
                (buffer.batch(LogIndex(1), LARGE_LIMIT), buffer.batch(LogIndex(1), LARGE_LIMIT));
            first_request.encoded(encode);
            drop(first_request);
            second_request.encoded(|_| panic!("the batch must be encoded only once"));
            drop(second_request);
            assert!(data.is_unique(), "the encoding must be dropped with the last request");
        }
    }

    #[test]
    fn slices_cover_requested_range() {
        let buffer = buffer(&[(1, 2), (3, 3), (6, 2)]);
        let slices = buffer.slices(LogIndex(2), LogIndex(6));
        let ranges: Vec<(u64, u64)> =
            slices.iter().map(|part| (part.first().0, part.last().0)).collect();
        assert_eq!(ranges, [(2, 2), (3, 5), (6, 6)]);
    }
}
