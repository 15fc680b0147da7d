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
use super::file_view::FileView;
use super::group_range;
use super::interrupt::{Interruption, ViewControl};
use super::scan::Scan;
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
        Scan::new(self, self.full_range(range))
    }

    /// Returns the rows whose keys start with `prefix`. An empty prefix returns all rows.
    pub fn prefix(&self, prefix: impl AsRef<[u8]>) -> Scan {
        Scan::new(self, self.prefix_range(prefix))
    }

    /// Returns a transaction that starts from this state and is never committed, to compute what
    /// a command would do.
    pub fn fork(&self) -> Transaction {
        Transaction::new(self.clone())
    }

    /// Implements [`Store::start_read`](jraft_core::store::Store::start_read).
    pub(super) fn start_read(&self) -> Interrupt {
        if !self.control.has_reads.swap(true, Ordering::Relaxed) {
            let written_bytes = self.database.access.written_bytes.load(Ordering::Relaxed);
            self.database.reads.lock().add(&self.control, written_bytes);
        }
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

    pub(super) fn read_file<T>(
        &self,
        read: impl FnOnce(&FileView) -> io::Result<T>,
    ) -> io::Result<T> {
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

impl fmt::Debug for View {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "View({:?})", self.prefix)
    }
}
