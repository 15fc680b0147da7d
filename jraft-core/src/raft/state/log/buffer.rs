//! The entries that are still needed in memory, stored in the batches in which they arrived.
//!
//! Batches are reference counted and shared with the disk, the peers and the state machine, so each
//! entry is stored once. Corresponds to `LogManagerImpl#logsInMemory` in SOFAJRaft.

use std::collections::VecDeque;

use jraft_spi::message::{EntryBatch, SharedEncoding};
use jraft_spi::{LogEntry, LogIndex};

/// A non-empty range of entries in a shared batch.
#[derive(Clone, Debug)]
pub(crate) struct EntrySlice {
    batch: EntryBatch,
    from: usize,
    to: usize,
}

impl EntrySlice {
    /// Creates a slice that covers `batch`, which must not be empty.
    pub(crate) fn new(batch: EntryBatch) -> Self {
        assert!(!batch.is_empty(), "a slice must not be empty");
        let to = batch.len();
        Self { batch, from: 0, to }
    }

    pub(crate) fn entries(&self) -> &[LogEntry] {
        &self.batch.entries()[self.from..self.to]
    }

    pub(crate) fn first(&self) -> LogIndex {
        self.entries()[0].id.index
    }

    pub(crate) fn last(&self) -> LogIndex {
        self.entries()[self.to - self.from - 1].id.index
    }

    /// Returns the intersection with `first..=last`, or `None` if it is empty.
    pub(crate) fn between(&self, first: LogIndex, last: LogIndex) -> Option<Self> {
        let start = self.first().max(first);
        let end = self.last().min(last);
        if start > end {
            return None;
        }
        let from = self.from + (start.0 - self.first().0) as usize;
        let to = from + (end.0 - start.0) as usize + 1;
        Some(Self { batch: self.batch.clone(), from, to })
    }

    /// Returns the underlying batch if the slice covers all of it.
    fn as_batch(&self) -> Option<&EntryBatch> {
        (self.from == 0 && self.to == self.batch.len()).then_some(&self.batch)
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
    /// Hard limit on the estimated total size. A request that exceeds the frame size can never be
    /// sent.
    pub(crate) frame: usize,
}

/// Tracks the size of a batch that is being built.
pub(crate) struct BatchSizer {
    limit: BatchLimit,
    count: usize,
    bytes: usize,
    frame: usize,
}

impl BatchSizer {
    pub(crate) const fn new(limit: BatchLimit) -> Self {
        Self { limit, count: 0, bytes: 0, frame: 0 }
    }

    /// Counts `entry` and returns `true` if it fits into the batch.
    pub(crate) fn try_add(&mut self, entry: &LogEntry) -> bool {
        let limit = self.limit;
        let frame = self.frame + entry.estimated_bytes();
        let full = self.count >= limit.entries || self.bytes >= limit.bytes || frame > limit.frame;
        if self.count > 0 && full {
            return false;
        }
        self.count += 1;
        self.bytes += entry.data.len();
        self.frame = frame;
        true
    }
}

#[derive(Debug)]
struct BufferedSlice {
    slice: EntrySlice,
    bytes: usize,
    /// The encoding shared by the requests that carry this slice. The slice must not own it,
    /// because it copies the payloads, which `bytes` does not count.
    encoding: SharedEncoding,
}

/// A contiguous suffix of the log.
#[derive(Debug, Default)]
pub(crate) struct LogBuffer {
    slices: VecDeque<BufferedSlice>,
    bytes: usize,
    /// The last batch that was built by copying, cached for the next peer.
    last_built: Option<EntryBatch>,
}

impl LogBuffer {
    /// Returns the first index in memory.
    pub(crate) fn first(&self) -> Option<LogIndex> {
        self.slices.front().map(|stored| stored.slice.first())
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
        while self.slices.back().is_some_and(|stored| stored.slice.last() > last_kept) {
            let Some(BufferedSlice { slice, bytes, .. }) = self.slices.pop_back() else { return };
            self.bytes -= bytes;
            if let Some(kept) = slice.between(slice.first(), last_kept) {
                self.push(kept);
            }
        }
    }

    /// Evicts the batches that end at or before `upto`.
    pub(crate) fn release(&mut self, upto: LogIndex) {
        while self.slices.front().is_some_and(|stored| stored.slice.last() <= upto) {
            if let Some(stored) = self.slices.pop_front() {
                self.bytes -= stored.bytes;
            }
        }
        if self.slices.is_empty() {
            self.last_built = None;
        }
    }

    /// Returns the slices that cover `first..=last`, all of which must be in memory.
    pub(crate) fn slices(&self, first: LogIndex, last: LogIndex) -> Vec<EntrySlice> {
        let at = self.position(first);
        let from_here = self.slices.range(at..).map(|stored| &stored.slice);
        from_here
            .take_while(|slice| slice.first() <= last)
            .filter_map(|slice| slice.between(first, last))
            .collect()
    }

    /// Returns a batch that starts at `from`, which must be in memory. Reuses the stored batch if
    /// it is exactly what fits, and builds a new one otherwise.
    pub(crate) fn batch(&mut self, from: LogIndex, limit: BatchLimit) -> EntryBatch {
        let at = self.position(from);
        let count = self.count(at, from, limit);
        let BufferedSlice { slice, encoding, .. } = &mut self.slices[at];
        if let Some(stored_batch) =
            slice.as_batch().filter(|stored_batch| stored_batch.len() == count)
            && slice.first() == from
        {
            return stored_batch.for_request(encoding);
        }
        let last_built = self.last_built.as_ref().filter(|last_built| last_built.len() == count);
        if let Some(last_built) =
            last_built.filter(|last_built| last_built.entries()[0].id.index == from)
        {
            return last_built.clone();
        }
        let batch = EntryBatch::new(self.entries_from(at, from).take(count).cloned().collect());
        self.last_built = Some(batch.clone());
        batch
    }

    /// Iterates from index `from`, which is in the slice at position `at`.
    fn entries_from(&self, at: usize, from: LogIndex) -> impl Iterator<Item = &LogEntry> {
        let skipped = (from.0 - self.slices[at].slice.first().0) as usize;
        self.slices.range(at..).flat_map(|stored| stored.slice.entries()).skip(skipped)
    }

    /// Returns how many entries, starting at `from`, fit into one batch.
    fn count(&self, at: usize, from: LogIndex, limit: BatchLimit) -> usize {
        let mut sizer = BatchSizer::new(limit);
        self.entries_from(at, from).take_while(|entry| sizer.try_add(entry)).count()
    }

    fn position(&self, index: LogIndex) -> usize {
        let after = self.slices.partition_point(|stored| stored.slice.first() <= index);
        assert!(after > 0, "index {index} must be in memory");
        after - 1
    }
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;
    use jraft_spi::message::EncodedBatch;
    use jraft_spi::{LogId, Term};

    use super::*;

    const WIDE: BatchLimit = BatchLimit { entries: 100, bytes: 1 << 20, frame: 1 << 20 };

    fn slice(first: u64, count: u64) -> EntrySlice {
        let entry =
            |index| LogEntry::data(LogId::new(LogIndex(index), Term(1)), Bytes::from(vec![7; 10]));
        EntrySlice::new(EntryBatch::new((first..first + count).map(entry).collect()))
    }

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
    fn batches_cross_slices_and_stop_at_the_limits() {
        let mut buffer = buffer(&[(1, 2), (3, 3), (6, 1)]);
        assert_eq!(indexes(&buffer.batch(LogIndex(2), WIDE)), [2, 3, 4, 5, 6]);
        let two = BatchLimit { entries: 2, ..WIDE };
        assert_eq!(indexes(&buffer.batch(LogIndex(4), two)), [4, 5]);
        let soft = BatchLimit { bytes: 15, ..WIDE };
        assert_eq!(indexes(&buffer.batch(LogIndex(1), soft)), [1, 2]);
        let frame = BatchLimit { frame: 3 * (196 + 10), ..WIDE };
        assert_eq!(indexes(&buffer.batch(LogIndex(2), frame)), [2, 3, 4], "exactly full");
        let frame = BatchLimit { frame: frame.frame - 1, ..WIDE };
        assert_eq!(indexes(&buffer.batch(LogIndex(2), frame)), [2, 3]);
        let tiny = BatchLimit { entries: 1, bytes: 0, frame: 0 };
        assert_eq!(indexes(&buffer.batch(LogIndex(6), tiny)), [6], "the first entry always fits");
    }

    #[test]
    fn tracks_memory_usage() {
        let mut buffer = buffer(&[(1, 2), (3, 4)]);
        let each = 196 + 10;
        assert_eq!(buffer.bytes(), 6 * each);
        buffer.truncate_suffix(LogIndex(4));
        assert_eq!(buffer.bytes(), 4 * each);
        buffer.release(LogIndex(2));
        assert_eq!((buffer.bytes(), buffer.first()), (2 * each, Some(LogIndex(3))));
        buffer.release(LogIndex(3));
        assert_eq!(buffer.first(), Some(LogIndex(3)), "whole batches only");
        buffer.truncate_suffix(LogIndex(2));
        assert_eq!((buffer.bytes(), buffer.first()), (0, None));
    }

    #[test]
    fn shares_built_batch_until_truncation() {
        let mut buffer = buffer(&[(1, 2), (3, 2)]);
        let shared = |a: &EntryBatch, b: &EntryBatch| std::ptr::eq(a.entries(), b.entries());
        let (a, b) = (buffer.batch(LogIndex(1), WIDE), buffer.batch(LogIndex(1), WIDE));
        assert!(shared(&a, &b));
        buffer.truncate_suffix(LogIndex(3));
        assert_eq!(indexes(&buffer.batch(LogIndex(1), WIDE)), [1, 2, 3]);
    }

    #[test]
    fn reuses_stored_batch_if_it_fits_exactly() {
        let mut buffer = buffer(&[(1, 2), (3, 3)]);
        let stored = |buffer: &LogBuffer, first: u64| {
            let slice = buffer.slices(LogIndex(first), LogIndex(first)).remove(0);
            std::ptr::from_ref(slice.batch.entries())
        };
        for (first, count) in [(1, 2), (3, 3)] {
            let limit = BatchLimit { entries: count, ..WIDE };
            let stored_batch = buffer.batch(LogIndex(first), limit);
            assert!(std::ptr::eq(stored_batch.entries(), stored(&buffer, first)), "{first}");
        }
        // A partial slice must not reuse the stored batch.
        buffer.truncate_suffix(LogIndex(4));
        let part = buffer.batch(LogIndex(3), WIDE);
        assert_eq!(indexes(&part), [3, 4]);
        assert!(!std::ptr::eq(part.entries(), stored(&buffer, 3)));
        let slice = slice(1, 4);
        for (first, last) in [(1, 3), (2, 4), (2, 3)] {
            let part = slice.between(LogIndex(first), LogIndex(last)).unwrap();
            assert!(part.as_batch().is_none(), "{first} to {last}");
        }
        let all = slice.between(LogIndex(1), LogIndex(4)).unwrap();
        assert_eq!(all.as_batch().map(EntryBatch::len), Some(4));
    }

    #[test]
    fn drops_encoding_with_last_request() {
        let mut buffer = buffer(&[(1, 2)]);
        let data = Bytes::from(vec![7; 20]);
        let encode = |_: &[LogEntry]| EncodedBatch { metas: Bytes::new(), data: data.clone() };
        for _ in 0..2 {
            let (one, other) = (buffer.batch(LogIndex(1), WIDE), buffer.batch(LogIndex(1), WIDE));
            one.encoded(encode);
            drop(one);
            other.encoded(|_| panic!("encoded twice"));
            drop(other);
            assert!(data.is_unique(), "an uncounted copy of the payloads remains in memory");
        }
    }

    #[test]
    fn slices_cover_requested_range() {
        let buffer = buffer(&[(1, 2), (3, 3), (6, 2)]);
        let found = buffer.slices(LogIndex(2), LogIndex(6));
        let ranges: Vec<(u64, u64)> =
            found.iter().map(|part| (part.first().0, part.last().0)).collect();
        assert_eq!(ranges, [(2, 2), (3, 5), (6, 6)]);
    }
}
