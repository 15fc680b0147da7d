//! Reads of the application. A read merges the buffers with the file.
//!
//! The test `transactions_and_views_match_model` checks that later writes do not affect a view.

use std::cell::RefCell;
use std::ops::{Bound, Range, RangeBounds};
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::{fmt, io};

use bytes::Bytes;
use jraft_core::GroupId;
use jraft_core::store::Interrupt;

use super::bad_page::is_corruption;
use super::buffer::Buffer;
use super::change::Change;
use super::database::Database;
use super::file_view::{Batch, FileView, MAX_BATCH_ROWS, Row};
use super::group_range;
use super::interrupt::{Interruption, ViewControl};
use super::transaction::Transaction;

/// A consistent state of the rows of one group, in the lexicographic order of their keys.
///
/// Cloning is cheap. Reads may wait for the disk. A view is *interrupted* if the caller of its read
/// leaves, or if it [holds too much space](super#disk-space). Its reads then fail, and so do those
/// of its clones, forks and scans.
#[derive(Clone)]
pub struct View {
    pub(super) prefix: Bytes,
    /// The changes of the transaction, if this is one, and then the committed ones, newest first.
    pub(super) buffers: RefCell<[Buffer; 4]>,
    pub(super) control: Arc<ViewControl>,
    database: Arc<Database>,
}

impl View {
    pub(super) fn new(database: Arc<Database>, group: &GroupId, prefix: Bytes) -> io::Result<Self> {
        let ([active, flushing, displaced], file) = database.contents(group)?;
        let buffers = RefCell::new([Buffer::default(), active, flushing, displaced]);
        Ok(Self { prefix, buffers, control: ViewControl::new(file), database })
    }

    /// Returns the value of `key`.
    ///
    /// # Errors
    /// Fails on an I/O error, or if the file is corrupt, or the view is interrupted.
    pub fn get(&self, key: impl AsRef<[u8]>) -> io::Result<Option<Bytes>> {
        self.control.check()?;
        let key = self.full_key(key);
        for buffer in self.buffers.borrow().iter() {
            if let Some(value) = buffer.rows.get(&key) {
                return Ok(value.clone());
            }
            if buffer.cleared_around(&key).is_some() {
                return Ok(None);
            }
        }
        self.read_file(|file| file.get(&key))
    }

    /// Returns the rows whose keys are in `range`.
    pub fn range<K: AsRef<[u8]>>(&self, range: impl RangeBounds<K>) -> Scan {
        Scan { view: self.clone(), range: self.full_range(range), cursor: Cursor::default() }
    }

    /// Returns the rows whose keys start with `prefix`. An empty prefix returns all rows.
    pub fn prefix(&self, prefix: impl AsRef<[u8]>) -> Scan {
        Scan { view: self.clone(), range: self.prefix_range(prefix), cursor: Cursor::default() }
    }

    /// Returns a transaction that starts from this state and is never committed, to compute what
    /// a command would do.
    pub fn fork(&self) -> Transaction {
        Transaction::new(self.clone())
    }

    /// Implements [`Store::start_read`](jraft_core::store::Store::start_read).
    pub(super) fn start_read(&self) -> Interrupt {
        let written_bytes = self.database.access.written_bytes.load(Ordering::Relaxed);
        self.database.reads.lock().add(&self.control, written_bytes);
        let control = Arc::downgrade(&self.control);
        Box::new(move || {
            if let Some(control) = control.upgrade() {
                control.interrupt(Interruption::CallerLeft);
            }
        })
    }

    /// Implements [`Store::verify`](jraft_core::store::Store::verify).
    pub(super) fn verify(&self) -> io::Result<()> {
        self.database.access.check_intact()?;
        self.read_file(|file| file.verify(&group_range(&self.group())))
    }

    /// Fails if the file is known to be corrupt, and a flush of the recorded `writes` would meet a
    /// bad page. That bounds the [displaced](super::displaced) changes.
    pub(super) fn check_flushable(&self, mut writes: &[u8]) -> io::Result<()> {
        if !self.database.access.is_corrupt() || writes.is_empty() {
            return Ok(());
        }
        self.database.check_writable(&self.group())?;
        let mut changes = Vec::new();
        while !writes.is_empty() {
            changes.push(Change::decode(&mut writes)?);
        }
        self.read_file(|file| {
            changes.into_iter().try_for_each(|change| match change {
                Change::Put { key, .. } | Change::Delete { key } => {
                    let is_deletion = matches!(change, Change::Delete { .. });
                    file.read_for_change(&self.full_key(key), is_deletion)
                }
                Change::Clear { start, end } => {
                    file.read_for_deletion(&self.cleared_range(start, end))
                }
            })
        })
    }

    /// Changes the kind of an error if the group has left the corrupt file since this view was
    /// created. The library would otherwise repair the group again.
    pub(super) fn hide_repaired(&self, error: io::Error) -> io::Error {
        if is_corruption(&error) && self.database.has_left(&self.group()) {
            return io::Error::other(format!("the read started before a repair: {error}"));
        }
        error
    }

    /// Parses the name of the group, which a view does not keep because it is rarely needed.
    fn group(&self) -> GroupId {
        let name = String::from_utf8_lossy(&self.prefix[..self.prefix.len() - 1]);
        name.parse().expect("a prefix is the name of a group and one byte")
    }

    /// Returns the keys of a [`Change::Clear`].
    pub(super) fn cleared_range(&self, start: &[u8], end: Option<&[u8]>) -> Range<Bytes> {
        let end = match end {
            Some(end) => self.full_key(end),
            None => self.prefix_range([]).end,
        };
        self.full_key(start)..end
    }

    fn read_file<T>(&self, read: impl FnOnce(&FileView) -> io::Result<T>) -> io::Result<T> {
        self.control.read_file(|file| self.database.fail_on_error(|| read(file)))
    }

    pub(super) fn full_key(&self, key: impl AsRef<[u8]>) -> Bytes {
        [&self.prefix[..], key.as_ref()].concat().into()
    }

    pub(super) fn prefix_range(&self, prefix: impl AsRef<[u8]>) -> Range<Bytes> {
        let start = self.full_key(prefix);
        // The group's own prefix has a byte that can be incremented.
        let last = start.iter().rposition(|byte| *byte < u8::MAX).unwrap_or_default();
        let end = [&start[..last], &[start[last] + 1]].concat();
        start..end.into()
    }

    pub(super) fn full_range<K: AsRef<[u8]>>(&self, range: impl RangeBounds<K>) -> Range<Bytes> {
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

/// The rows of the file that a scan has read ahead.
#[derive(Default)]
struct Cursor {
    is_reverse: bool,
    batch: Batch,
    /// The limit of the last batch. It starts small, because many scans want only one row.
    max_rows: usize,
}

impl Scan {
    fn advance(&mut self, is_reverse: bool) -> io::Result<Option<Row>> {
        while !self.range.is_empty() {
            self.view.control.check()?;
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
                    self.cursor = Cursor::default();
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

    /// Returns the next row of the file among the remaining keys.
    fn peek_file(&mut self, is_reverse: bool) -> io::Result<Option<Row>> {
        let Self { view, range, cursor } = self;
        if cursor.is_reverse != is_reverse {
            *cursor = Cursor { is_reverse, ..Cursor::default() };
        }
        while cursor.batch.rows.front().is_some_and(|(key, _)| !range.contains(key)) {
            cursor.batch.rows.pop_front();
        }
        if cursor.batch.rows.is_empty() && !cursor.batch.is_last {
            let max_rows = (4 * cursor.max_rows).clamp(1, MAX_BATCH_ROWS);
            cursor.batch = view.read_file(|file| file.read_batch(range, is_reverse, max_rows))?;
            cursor.max_rows = max_rows;
        }
        Ok(cursor.batch.rows.front().cloned())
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
