//! Changes that are not in the file yet.

use std::collections::{BTreeMap, VecDeque};
use std::ops::Bound::{Excluded, Included, Unbounded};
use std::ops::Range;

use bytes::Bytes;
use jraft_core::GroupId;
use rpds::RedBlackTreeMapSync as Map;

use super::file_view::Batch;

/// The memory that a change takes besides its key and value.
const CHANGE_OVERHEAD_BYTES: usize = 192;

/// The changes of all groups. Each has its own buffer, because a change must copy the part of a
/// buffer that it shares with a view.
#[derive(Default)]
pub(super) struct Buffers {
    pub(super) by_group: BTreeMap<GroupId, Buffer>,
    pub(super) rows: usize,
    pub(super) written_bytes: usize,
}

impl Buffers {
    /// Returns the changes of `group`, which may be none.
    pub(super) fn changes_of(&self, group: &GroupId) -> Buffer {
        self.by_group.get(group).cloned().unwrap_or_default()
    }

    pub(super) fn append(&mut self, group: &GroupId, changes: &Buffer) {
        let buffer = self.by_group.entry(group.clone()).or_default();
        self.rows -= buffer.rows.size();
        buffer.append(changes);
        self.rows += buffer.rows.size();
        self.written_bytes += changes.written_bytes;
    }
}

/// A set of changes. A clone shares their memory, and is not affected by later ones.
#[derive(Clone, Debug, Default)]
pub(super) struct Buffer {
    /// The end of each cleared range, by its start. The ranges neither overlap nor touch.
    pub(super) cleared: Map<Bytes, Bytes>,
    /// The rows that were written after those ranges were cleared. `None` is a deletion.
    pub(super) rows: Map<Bytes, Option<Bytes>>,
    /// Includes overwritten changes, so that it also bounds what a restart must apply again.
    pub(super) written_bytes: usize,
}

impl Buffer {
    pub(super) fn append(&mut self, changes: &Self) {
        for (start, end) in &changes.cleared {
            self.clear(start.clone()..end.clone());
        }
        for (key, value) in &changes.rows {
            self.set(key.clone(), value.clone());
        }
    }

    pub(super) fn set(&mut self, key: Bytes, value: Option<Bytes>) {
        self.written_bytes +=
            CHANGE_OVERHEAD_BYTES + key.len() + value.as_ref().map_or(0, Bytes::len);
        self.rows.insert_mut(key, value);
    }

    pub(super) fn clear(&mut self, mut range: Range<Bytes>) {
        if range.is_empty() {
            return;
        }
        self.written_bytes += CHANGE_OVERHEAD_BYTES + range.start.len() + range.end.len();
        for (key, _) in self.read_batch(&range, /* is_reverse */ false, usize::MAX).rows {
            self.rows.remove_mut(&key);
        }

        // Merge the range with those that it overlaps or touches.
        while let Some(cleared) = self.last_cleared(&range.end)
            && cleared.end >= range.start
        {
            self.cleared.remove_mut(&cleared.start);
            range = range.start.min(cleared.start)..range.end.max(cleared.end);
        }
        self.cleared.insert_mut(range.start, range.end);
    }

    /// Returns the cleared range that contains `key`.
    pub(super) fn cleared_around(&self, key: &[u8]) -> Option<Range<Bytes>> {
        self.last_cleared(key).filter(|range| range.end > key)
    }

    fn last_cleared(&self, max_start: &[u8]) -> Option<Range<Bytes>> {
        // An iterator allocates, and every read gets here.
        self.cleared.first()?;
        let last = self.cleared.range::<[u8], _>((Unbounded, Included(max_start))).next_back();
        last.map(|(start, end)| start.clone()..end.clone())
    }

    /// Returns up to `max_rows` of `rows` from the start of `range`, or from its end. The range
    /// must not be empty.
    pub(super) fn read_batch(
        &self,
        range: &Range<Bytes>,
        is_reverse: bool,
        max_rows: usize,
    ) -> Batch<Option<Bytes>> {
        // An iterator allocates, and most buffers of a scan are empty.
        if self.rows.is_empty() {
            return Batch { rows: VecDeque::new(), is_last: true };
        }
        let bounds = (Included(&range.start[..]), Excluded(&range.end[..]));
        let mut cursor = self.rows.range::<[u8], _>(bounds);
        let next = || if is_reverse { cursor.next_back() } else { cursor.next() };
        let clone = |(key, value): (&Bytes, &Option<Bytes>)| (key.clone(), value.clone());
        let rows: VecDeque<_> = std::iter::from_fn(next).take(max_rows).map(clone).collect();
        Batch { is_last: rows.len() < max_rows, rows }
    }
}
