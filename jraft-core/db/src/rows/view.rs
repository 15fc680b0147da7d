//! Reads and writes of the application. A read merges the buffers with the file.
//!
//! The test `transactions_and_views_match_model` checks that later writes do not affect a view.

use std::cell::{RefCell, RefMut};
use std::ops::{Bound, Deref, Range, RangeBounds};
use std::sync::Arc;
use std::{fmt, io};

use bytes::Bytes;
use jraft_core::GroupId;

use super::buffer::Buffer;
use super::database::Database;
use super::file::{Cursor, FileView, Row};

/// A consistent state of the rows of one group, in the lexicographic order of their keys.
///
/// Cloning is cheap. Reads may wait for the disk.
#[derive(Clone)]
pub struct View {
    prefix: Bytes,
    /// The changes of the transaction, if this is one, and then the committed ones, newest first.
    buffers: RefCell<[Buffer; 3]>,
    file: Arc<FileView>,
    database: Arc<Database>,
}

impl View {
    pub(super) fn new(
        database: &Arc<Database>,
        group: &GroupId,
        prefix: Bytes,
    ) -> io::Result<Self> {
        let ([active, flushing], file) = database.contents(group)?;
        let buffers = RefCell::new([Buffer::default(), active, flushing]);
        Ok(Self { prefix, buffers, file, database: Arc::clone(database) })
    }

    /// Returns the value of `key`.
    ///
    /// # Errors
    /// Fails on an I/O error, or if the row is corrupt.
    pub fn get(&self, key: impl AsRef<[u8]>) -> io::Result<Option<Bytes>> {
        let key = self.full_key(key);
        for buffer in self.buffers.borrow().iter() {
            if let Some(value) = buffer.rows.get(&key) {
                return Ok(value.clone());
            }
            if buffer.cleared_around(&key).is_some() {
                return Ok(None);
            }
        }
        self.database.fail_on_error(|| self.file.get(&key))
    }

    /// Returns the rows whose keys are in `range`.
    pub fn range<K: AsRef<[u8]>>(&self, range: impl RangeBounds<K>) -> Scan {
        Scan { view: self.clone(), range: self.full_range(range), cursor: None }
    }

    /// Returns the rows whose keys start with `prefix`. An empty prefix returns all rows.
    pub fn prefix(&self, prefix: impl AsRef<[u8]>) -> Scan {
        Scan { view: self.clone(), range: self.prefix_range(prefix), cursor: None }
    }

    /// Returns a transaction that starts from this state and is never committed, to compute what
    /// a command would do.
    pub fn fork(&self) -> Transaction {
        Transaction(self.clone())
    }

    fn full_key(&self, key: impl AsRef<[u8]>) -> Bytes {
        [&self.prefix[..], key.as_ref()].concat().into()
    }

    fn prefix_range(&self, prefix: impl AsRef<[u8]>) -> Range<Bytes> {
        let start = self.full_key(prefix);
        // The group's own prefix has a byte that can be incremented.
        let last = start.iter().rposition(|byte| *byte < u8::MAX).unwrap_or_default();
        let end = [&start[..last], &[start[last] + 1]].concat();
        start..end.into()
    }

    fn full_range<K: AsRef<[u8]>>(&self, range: impl RangeBounds<K>) -> Range<Bytes> {
        let start = match range.start_bound() {
            Bound::Included(key) => self.full_key(key),
            Bound::Excluded(key) => successor(&self.full_key(key)),
            Bound::Unbounded => self.prefix.clone(),
        };
        let end = match range.end_bound() {
            Bound::Included(key) => successor(&self.full_key(key)),
            Bound::Excluded(key) => self.full_key(key),
            Bound::Unbounded => self.prefix_range([]).end,
        };
        start..end
    }
}

/// Returns the lowest key that is greater than `key`.
pub(super) fn successor(key: &[u8]) -> Bytes {
    [key, &[0]].concat().into()
}

/// The writes of a batch of commands, which stay in memory until they are committed. It
/// dereferences to a [`View`] that includes them.
#[derive(Debug)]
pub struct Transaction(pub(super) View);

impl Transaction {
    /// Inserts or replaces a row.
    pub fn put(&self, key: impl AsRef<[u8]>, value: impl AsRef<[u8]>) {
        // The key and the value share one allocation.
        let mut row = Bytes::from([&self.prefix[..], key.as_ref(), value.as_ref()].concat());
        let key = row.split_to(self.prefix.len() + key.as_ref().len());
        self.changes().set(key, Some(row));
    }

    /// Deletes a row, if it exists.
    pub fn delete(&self, key: impl AsRef<[u8]>) {
        self.changes().set(self.full_key(key), None);
    }

    /// Deletes the rows whose keys are in `range`. The work is done in the background.
    pub fn clear_range<K: AsRef<[u8]>>(&self, range: impl RangeBounds<K>) {
        self.changes().clear(self.full_range(range));
    }

    /// Deletes the rows whose keys start with `prefix`. The work is done in the background.
    pub fn clear_prefix(&self, prefix: impl AsRef<[u8]>) {
        self.changes().clear(self.prefix_range(prefix));
    }

    /// Runs `f`, and undoes its writes if it fails. Calls can be nested.
    ///
    /// # Errors
    /// Returns the error of `f`.
    pub fn savepoint<T, E>(&self, f: impl FnOnce() -> Result<T, E>) -> Result<T, E> {
        let saved = self.changes().clone();
        let result = f();
        if result.is_err() {
            *self.changes() = saved;
        }
        result
    }

    fn changes(&self) -> RefMut<'_, Buffer> {
        RefMut::map(self.buffers.borrow_mut(), |[changes, ..]| changes)
    }

    pub(super) fn into_changes(self) -> Buffer {
        let [changes, ..] = self.0.buffers.into_inner();
        changes
    }
}

impl Deref for Transaction {
    type Target = View;

    fn deref(&self) -> &View {
        &self.0
    }
}

/// An iterator over keys and values, in either direction. Later writes do not affect it.
///
/// Its cost is that of the rows that it returns, and of the single deletions between them that are
/// still in the buffer. An item is an error after an I/O error, or if its row is corrupt.
pub struct Scan {
    view: View,
    /// The keys that remain.
    range: Range<Bytes>,
    cursor: Option<Cursor>,
}

impl Scan {
    fn advance(&mut self, is_reverse: bool) -> io::Result<Option<Row>> {
        while !self.range.is_empty() {
            let (key_in_file, mut value) = self.peek_file(is_reverse)?.unzip();
            let buffers = self.view.buffers.get_mut();
            let next_keys =
                buffers.each_ref().map(|buffer| buffer.next_key(&self.range, is_reverse).cloned());
            let candidates = next_keys.iter().flatten().cloned().chain(key_in_file);
            let Some(key) = nearest(candidates, is_reverse) else { break };

            // The keys for which this step finds the result.
            let mut done = key.clone()..successor(&key);
            let mut next_written: Option<Bytes> = None;
            // The newest buffer that has written or cleared the key determines its value.
            for (buffer, next_key) in buffers.iter().zip(next_keys) {
                next_written = nearest(next_written.into_iter().chain(next_key), is_reverse);
                if let Some(written) = buffer.rows.get(&key) {
                    value.clone_from(written);
                    break;
                }
                if let Some(cleared) = buffer.cleared_around(&key) {
                    done = cleared;
                    value = None;
                    self.cursor = None;
                    // Rows may have been written into the range since.
                    if let Some(next) = next_written {
                        done = done.start.max(successor(&next))..done.end.min(next);
                    }
                    break;
                }
            }

            if is_reverse {
                self.range.end = done.start;
            } else {
                self.range.start = done.end;
            }
            if let Some(value) = value {
                return Ok(Some((key.slice(self.view.prefix.len()..), value)));
            }
        }
        Ok(None)
    }

    fn peek_file(&mut self, is_reverse: bool) -> io::Result<Option<Row>> {
        self.view.database.fail_on_error(|| {
            let cursor = match self.cursor.take() {
                Some(cursor) if cursor.is_reverse == is_reverse => cursor,
                _ => self.view.file.cursor(&self.range, is_reverse)?,
            };
            self.cursor.insert(cursor).peek_in(&self.range)
        })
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
fn nearest(keys: impl Iterator<Item = Bytes>, is_reverse: bool) -> Option<Bytes> {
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

impl fmt::Debug for View {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "View({:?})", self.prefix)
    }
}

impl fmt::Debug for Scan {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Scan({:?})", self.range)
    }
}
