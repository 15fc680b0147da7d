//! The in-memory map from log index to file position. It uses four bytes per entry.

use std::collections::VecDeque;
use std::sync::Arc;

use super::segment::Segment;

/// The index range of a group's log and the position of each entry.
pub(super) struct GroupIndex {
    /// First log index. Equals `next` if the log is empty.
    first: u64,
    /// Last log index plus one.
    next: u64,
    runs: VecDeque<Run>,
    /// Incremented whenever entries are removed. If it changes during a read, the reader must
    /// retry, because the segment file may have been reused for other entries.
    generation: u64,
}

/// Consecutive entries in one segment.
pub(super) struct Run {
    pub(super) segment: Arc<Segment>,
    /// The log index of the first entry.
    first: u64,
    /// The offset of each entry in the segment file.
    offsets: Vec<u32>,
    /// An offset at or after the end of the last entry.
    end: u64,
}

impl GroupIndex {
    /// Creates an index for the range `first..next`, with no positions known yet.
    pub(super) fn new(first: u64, next: u64) -> Self {
        Self { first, next, runs: VecDeque::new(), generation: 0 }
    }

    pub(super) fn first(&self) -> u64 {
        self.first
    }

    pub(super) fn next(&self) -> u64 {
        self.next
    }

    pub(super) fn is_empty(&self) -> bool {
        self.first == self.next
    }

    pub(super) fn generation(&self) -> u64 {
        self.generation
    }

    /// Returns the first log index with a known file position. If that index is above `self.first`
    /// after recovery, the entries in between are missing from the segment files.
    pub(super) fn first_index_on_disk(&self) -> u64 {
        self.runs.front().map_or(self.next, |run| run.first)
    }

    /// Returns whether an entry with `index` can be appended. An empty log accepts any valid index,
    /// so that it can continue after a snapshot.
    pub(super) fn accepts(&self, index: u64) -> bool {
        index != 0 && index != u64::MAX && (index == self.next || self.is_empty())
    }

    /// Adds an entry stored at `offset..end` of `segment`. The caller must have checked `index`
    /// with [`Self::accepts`].
    #[inline]
    pub(super) fn push(&mut self, segment: &Arc<Segment>, index: u64, offset: u64, end: u64) {
        if self.is_empty() {
            self.first = index;
        }
        self.next = index + 1;
        let offset = u32::try_from(offset).expect("segments are smaller than 4 GiB");
        if let Some(run) = self.runs.back_mut()
            && Arc::ptr_eq(&run.segment, segment)
        {
            run.offsets.push(offset);
            run.end = end;
            return;
        }
        let segment = Arc::clone(segment);
        self.runs.push_back(Run { segment, first: index, offsets: vec![offset], end });
    }

    /// Removes the entries before `first_kept`. Returns whether the log's range changed.
    pub(super) fn truncate_prefix(&mut self, first_kept: u64) -> bool {
        if first_kept <= self.first {
            return false;
        }
        self.generation += 1;
        self.first = first_kept;
        self.next = self.next.max(first_kept);
        while self.runs.front().is_some_and(|run| run.last() < first_kept) {
            self.runs.pop_front();
        }
        true
    }

    /// Removes the entries after `last_kept`. Returns whether the log's range changed.
    pub(super) fn truncate_suffix(&mut self, last_kept: u64) -> bool {
        let next = last_kept.saturating_add(1).max(self.first);
        if next >= self.next {
            return false;
        }
        self.generation += 1;
        self.next = next;
        while let Some(run) = self.runs.back_mut() {
            if run.first < next {
                run.truncate(next);
                break;
            }
            self.runs.pop_back();
        }
        true
    }

    /// Removes all entries and sets the next index.
    pub(super) fn reset(&mut self, next: u64) {
        let generation = self.generation + 1;
        *self = Self { generation, ..Self::new(next, next) };
    }

    /// Returns the approximate size of all entries in bytes.
    pub(super) fn bytes(&self) -> u64 {
        let size =
            |run: &Run| run.end - u64::from(run.offsets.first().copied().unwrap_or_default());
        self.runs.iter().map(size).sum()
    }

    /// Returns the sequence number of the oldest segment that holds an entry.
    pub(super) fn oldest_segment(&self) -> Option<u64> {
        self.runs.front().map(|run| run.segment.sequence())
    }

    /// Returns the run that holds entry `index`, and the entry's position in that run.
    pub(super) fn find(&self, index: u64) -> Option<(&Run, usize)> {
        if index < self.first || index >= self.next {
            return None;
        }
        let i = self.runs.partition_point(|run| run.last() < index);
        let run = self.runs.get(i)?;
        let position = usize::try_from(index.checked_sub(run.first)?).ok()?;
        Some((run, position))
    }
}

impl Run {
    fn last(&self) -> u64 {
        self.first + self.offsets.len() as u64 - 1
    }

    /// Removes the entries from log index `next` onward.
    fn truncate(&mut self, next: u64) {
        let len = usize::try_from(next - self.first).expect("entry count fits in usize");
        if let Some(&end) = self.offsets.get(len) {
            self.end = u64::from(end);
            self.offsets.truncate(len);
        }
    }

    /// Returns the offsets of the entries, starting at position `start` in this run.
    pub(super) fn offsets(&self, start: usize) -> &[u32] {
        &self.offsets[start..]
    }

    /// Returns an upper bound for the end offset of the entry at position `i` in this run. The
    /// bound does not exceed the start of the next entry.
    pub(super) fn entry_end(&self, i: usize) -> u64 {
        self.offsets.get(i + 1).map_or(self.end, |&offset| u64::from(offset))
    }
}
