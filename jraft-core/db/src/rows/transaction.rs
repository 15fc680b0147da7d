//! The writes of the application: applies them to a view, records them, and undoes them.
//!
//! The test `transactions_and_views_match_model` checks savepoints, and that a replay repeats the
//! writes.

use std::cell::{RefCell, RefMut};
use std::ops::{Deref, Range, RangeBounds};
use std::{fmt, io};

use bytes::Bytes;
use jraft_core::ApplyError;
use jraft_core::store::{Call, CallKind, Recording};

use super::buffer::Buffer;
use super::change::Change;
use super::interrupt::Interruption;
use super::view::View;

/// The writes of a batch of commands, which stay in memory until they are committed. It
/// dereferences to a [`View`] that includes them.
///
/// Writes that exceed the size of a log entry are ignored, and all further reads of that call fail.
/// Reads also fail after the option `evaluation_timeout_ms`. In both cases the call fails, whatever
/// it returns.
pub struct Transaction {
    view: View,
    journal: RefCell<Journal>,
}

#[derive(Default)]
struct Journal {
    /// The encoded writes of the current call.
    writes: Vec<u8>,
    /// The limit of `writes`, or `None` while nothing is recorded.
    max_bytes: Option<u32>,
    /// Undoes the writes of the open savepoints, if applied from the end. A clone of the buffer
    /// for each savepoint would be simpler, but each write would then copy a path of its tree.
    undo: Vec<Undo>,
    /// Where the innermost savepoint starts in `undo`.
    savepoint: Option<usize>,
}

enum Undo {
    /// The key had this entry in the buffer.
    Restore(Bytes, Option<Bytes>),
    /// The key had no entry in the buffer.
    Remove(Bytes),
    /// The whole buffer at that time. This also undoes all later writes.
    RestoreAll(Buffer),
}

impl Journal {
    /// Returns whether a rollback needs to know what the next write replaces.
    fn needs_undo(&self) -> bool {
        self.savepoint
            .is_some_and(|start| !matches!(self.undo[start..].last(), Some(Undo::RestoreAll(_))))
    }
}

impl Transaction {
    pub(super) fn new(view: View) -> Self {
        Self { view, journal: RefCell::default() }
    }

    /// Inserts or replaces a row.
    pub fn put(&self, key: impl AsRef<[u8]>, value: impl AsRef<[u8]>) {
        self.write(Change::Put { key: key.as_ref(), value: value.as_ref() });
    }

    /// Deletes a row, if it exists.
    pub fn delete(&self, key: impl AsRef<[u8]>) {
        self.write(Change::Delete { key: key.as_ref() });
    }

    /// Deletes the rows whose keys are in `range`. The work is done in the background.
    pub fn clear_range<K: AsRef<[u8]>>(&self, range: impl RangeBounds<K>) {
        self.clear(&self.view.full_range(range));
    }

    /// Deletes the rows whose keys start with `prefix`. The work is done in the background.
    pub fn clear_prefix(&self, prefix: impl AsRef<[u8]>) {
        self.clear(&self.view.prefix_range(prefix));
    }

    /// Runs `f`, and undoes its writes if it fails or panics. Calls can be nested.
    ///
    /// # Errors
    /// Returns the error of `f`.
    pub fn savepoint<T, E>(&self, f: impl FnOnce() -> Result<T, E>) -> Result<T, E> {
        let mut savepoint = Savepoint::begin(self);
        let value = f()?;
        savepoint.keep();
        Ok(value)
    }

    /// Implements [`Store::record`](jraft_core::store::Store::record).
    pub(super) fn record(
        &self,
        call: &Call,
        run: &mut dyn FnMut() -> Result<(), ApplyError>,
    ) -> io::Result<Recording> {
        let mut savepoint = Savepoint::begin(self);
        if call.kind == CallKind::Conversion {
            // It may write the whole database, so nothing is kept for each of its writes.
            self.save_all_changes();
        } else {
            let max_bytes = u32::try_from(call.max_bytes).unwrap_or(u32::MAX);
            self.journal.borrow_mut().max_bytes = Some(max_bytes);
        }
        self.view.control.start_call(call.timeout);
        let result = run();
        self.journal.borrow_mut().max_bytes = None;

        let result = match self.view.control.end_call() {
            Some(fault @ Interruption::Fault(..)) => return Err(fault.to_error()),
            Some(timeout @ Interruption::Timeout(deadline)) => {
                return Ok(deadline.recording(ApplyError::new(timeout.to_string())));
            }
            Some(limit) => Err(ApplyError::new(limit.to_string())),
            None => result,
        };
        if let Err(error) = result {
            return Ok(Recording::Failed(error));
        }
        self.view.check_flushable(&self.journal.borrow().writes)?;
        savepoint.keep();
        // A copy takes one allocation, whereas a new vector would grow several times in each call.
        let writes = self.journal.borrow().writes.clone();
        self.journal.borrow_mut().writes.clear();
        Ok(Recording::Writes(writes))
    }

    pub(super) fn replay(&self, mut writes: &[u8]) -> io::Result<()> {
        while !writes.is_empty() {
            self.apply(Change::decode(&mut writes)?);
        }
        Ok(())
    }

    pub(super) fn into_changes(self) -> Buffer {
        let [changes, ..] = self.view.buffers.into_inner();
        changes
    }

    /// Clears a range of keys that include the prefix of the group.
    fn clear(&self, range: &Range<Bytes>) {
        if !range.is_empty() {
            let prefix: &[u8] = &self.view.prefix;
            // An end without the prefix is beyond all keys of the group.
            let end = range.end.strip_prefix(prefix);
            self.write(Change::Clear { start: &range.start[prefix.len()..], end });
        }
    }

    fn write(&self, change: Change<'_>) {
        let mut journal = self.journal.borrow_mut();
        if let Some(max_bytes) = journal.max_bytes
            && !change.encode(&mut journal.writes, max_bytes)
        {
            self.view.control.interrupt(Interruption::TooManyWrites(max_bytes as usize));
            return;
        }
        drop(journal);
        self.apply(change);
    }

    fn apply(&self, change: Change<'_>) {
        match change {
            Change::Put { key, value } => {
                // The key and the value share one allocation.
                let mut row = Bytes::from([&self.view.prefix[..], key, value].concat());
                let key = row.split_to(self.view.prefix.len() + key.len());
                self.set(key, Some(row));
            }
            Change::Delete { key } => self.set(self.view.full_key(key), None),
            Change::Clear { start, end } => {
                self.save_all_changes();
                self.changes().clear(self.view.cleared_range(start, end));
            }
        }
    }

    fn set(&self, key: Bytes, value: Option<Bytes>) {
        let mut journal = self.journal.borrow_mut();
        let mut changes = self.changes();
        if journal.needs_undo() {
            journal.undo.push(match changes.rows.get(&key) {
                Some(old) => Undo::Restore(key.clone(), old.clone()),
                None => Undo::Remove(key.clone()),
            });
        }
        changes.set(key, value);
    }

    fn save_all_changes(&self) {
        let mut journal = self.journal.borrow_mut();
        if journal.needs_undo() {
            journal.undo.push(Undo::RestoreAll(self.changes().clone()));
        }
    }

    fn changes(&self) -> RefMut<'_, Buffer> {
        RefMut::map(self.view.buffers.borrow_mut(), |[changes, ..]| changes)
    }
}

impl Deref for Transaction {
    type Target = View;

    fn deref(&self) -> &View {
        &self.view
    }
}

impl fmt::Debug for Transaction {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Transaction({:?})", self.view)
    }
}

/// Undoes the writes since its creation when it is dropped, unless they are kept.
struct Savepoint<'a> {
    transaction: &'a Transaction,
    /// The value of [`Journal::savepoint`] outside this savepoint.
    outer: Option<usize>,
    undo_len: usize,
    writes_len: usize,
    is_kept: bool,
}

impl<'a> Savepoint<'a> {
    fn begin(transaction: &'a Transaction) -> Self {
        let mut journal = transaction.journal.borrow_mut();
        let undo_len = journal.undo.len();
        let outer = journal.savepoint.replace(undo_len);
        Self { transaction, outer, undo_len, writes_len: journal.writes.len(), is_kept: false }
    }

    const fn keep(&mut self) {
        self.is_kept = true;
    }
}

impl Drop for Savepoint<'_> {
    fn drop(&mut self) {
        let mut journal = self.transaction.journal.borrow_mut();
        journal.savepoint = self.outer;
        if self.is_kept {
            if self.outer.is_none() {
                journal.undo.clear();
            }
            return;
        }

        journal.writes.truncate(self.writes_len);
        let mut changes = self.transaction.changes();
        for undo in journal.undo.drain(self.undo_len..).rev() {
            match undo {
                Undo::Restore(key, value) => changes.rows.insert_mut(key, value),
                Undo::Remove(key) => {
                    changes.rows.remove_mut(&key);
                }
                Undo::RestoreAll(buffer) => *changes = buffer,
            }
        }
    }
}
