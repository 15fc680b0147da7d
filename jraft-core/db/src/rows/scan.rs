//! Scans of the application. A scan merges the buffers with the file.

use std::ops::Range;
use std::{fmt, io};

use bytes::{Buf, Bytes};

use super::file_view::{Batch, MAX_BATCH_ROWS, Row};
use super::view::{View, successor};

/// An iterator over keys and values, in either direction. Later writes do not affect it.
///
/// Its cost is that of the rows that it returns, and of the single deletions between them that are
/// still in the buffer. An item is an error in the same cases as [`View::get`], and is then the
/// last.
pub struct Scan {
    view: View,
    /// The keys that remain.
    range: Range<Bytes>,
    cursor: Cursor,
}

/// The rows that a scan has read ahead. Finding a row costs much more than moving to the next.
#[derive(Default)]
struct Cursor {
    is_reverse: bool,
    file: ReadAhead<Bytes>,
    buffers: [ReadAhead<Option<Bytes>>; 4],
}

#[derive(Default)]
struct ReadAhead<V> {
    batch: Batch<V>,
    /// The limit of the last batch. It starts small, because many scans want only one row.
    max_rows: usize,
}

impl<V> ReadAhead<V> {
    /// Moves to the next row in `range`. `read` returns up to the given number of those rows.
    fn advance(
        &mut self,
        range: &Range<Bytes>,
        read: impl FnOnce(usize) -> io::Result<Batch<V>>,
    ) -> io::Result<()> {
        while self.batch.rows.pop_front_if(|(key, _)| !range.contains(key)).is_some() {}
        if self.batch.rows.is_empty() && !self.batch.is_last {
            self.max_rows = (4 * self.max_rows).clamp(1, MAX_BATCH_ROWS);
            self.batch = read(self.max_rows)?;
        }
        Ok(())
    }

    fn key(&self) -> Option<&Bytes> {
        self.batch.rows.front().map(|(key, _)| key)
    }

    fn take_if_at(&mut self, key: &Bytes) -> Option<V> {
        self.batch.rows.pop_front_if(|(next, _)| next == key).map(|(_, value)| value)
    }
}

impl Scan {
    pub(super) fn new(view: &View, range: Range<Bytes>) -> Self {
        Self { view: view.clone(), range, cursor: Cursor::default() }
    }

    fn advance(&mut self, is_reverse: bool) -> io::Result<Option<Row>> {
        while !self.range.is_empty() {
            self.view.control.check()?;
            self.read_ahead(is_reverse)?;
            let Cursor { file, buffers, .. } = &self.cursor;
            let keys = buffers.iter().filter_map(ReadAhead::key).chain(file.key());
            let Some(mut key) = nearest(keys, is_reverse).cloned() else { break };

            let (value, cleared) = self.take_value(&key);
            match (cleared, is_reverse) {
                (Some(cleared), true) => self.range.end = cleared.start,
                (Some(cleared), false) => self.range.start = cleared.end,
                (None, true) => self.range.end = key.clone(),
                (None, false) => self.range.start = successor(&key),
            }
            if let Some(value) = value {
                key.advance(self.view.prefix.len());
                return Ok(Some((key, value)));
            }
        }
        Ok(None)
    }

    fn read_ahead(&mut self, is_reverse: bool) -> io::Result<()> {
        let Self { view, range, cursor } = self;
        if cursor.is_reverse != is_reverse {
            *cursor = Cursor { is_reverse, ..Cursor::default() };
        }
        for (buffer, rows) in view.buffers.get_mut().iter().zip(&mut cursor.buffers) {
            rows.advance(range, |max_rows| Ok(buffer.read_batch(range, is_reverse, max_rows)))?;
        }
        let read = |max_rows| view.read_file(|file| file.read_batch(range, is_reverse, max_rows));
        cursor.file.advance(range, read)
    }

    /// Returns the value of `key`, which is the next one. If it is cleared, also returns the keys
    /// around it that have no value either.
    fn take_value(&mut self, key: &Bytes) -> (Option<Bytes>, Option<Range<Bytes>>) {
        let Cursor { is_reverse, file, buffers } = &mut self.cursor;
        // The newest buffer that has written or cleared the key determines its value.
        for (age, buffer) in self.view.buffers.get_mut().iter().enumerate() {
            if let Some(written) = buffers[age].take_if_at(key) {
                return (written, None);
            }
            let Some(mut cleared) = buffer.cleared_around(key) else { continue };
            // Rows may have been written into the range since.
            let next_written = buffers[..=age].iter().filter_map(ReadAhead::key);
            if let Some(next) = nearest(next_written, *is_reverse) {
                cleared = cleared.start.max(successor(next))..cleared.end.min(next.clone());
            }
            // The file may have many more rows in that range than are worth reading ahead.
            *file = ReadAhead::default();
            return (None, Some(cleared));
        }
        (file.take_if_at(key), None)
    }

    fn next_item(&mut self, is_reverse: bool) -> Option<io::Result<Row>> {
        let result = self.advance(is_reverse);
        if result.is_err() {
            // A caller that skips errors must not loop forever.
            self.range = Range::default();
        }
        result.transpose()
    }
}

/// Returns the key that a scan in the given direction reaches first.
fn nearest<'a>(keys: impl Iterator<Item = &'a Bytes>, is_reverse: bool) -> Option<&'a Bytes> {
    if is_reverse { keys.max() } else { keys.min() }
}

impl Iterator for Scan {
    type Item = io::Result<(Bytes, Bytes)>;

    fn next(&mut self) -> Option<Self::Item> {
        self.next_item(/* is_reverse */ false)
    }
}

impl DoubleEndedIterator for Scan {
    fn next_back(&mut self) -> Option<Self::Item> {
        self.next_item(/* is_reverse */ true)
    }
}

impl fmt::Debug for Scan {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Scan({:?})", self.range)
    }
}
