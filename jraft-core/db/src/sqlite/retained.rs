//! Lets the leader commit what it has evaluated, without executing the statements again.
//!
//! The library drops the transaction of an evaluation, and usually replays the same recordings in
//! the next one. The store therefore delays its rollback. While the replays equal the *retained*
//! recordings, they only *claim* them. Anything else first rolls back, and executes the claimed
//! recordings, so the delay changes no result. Views use other connections, and do not see it.

use std::io;

use super::connection::io_error;
use super::recording;
use super::writer::Writer;

/// A transaction with more recorded bytes is rolled back as soon as it is dropped.
const MAX_RETAINED_BYTES: usize = 4 << 20;

/// The recordings whose changes are in the open SQL transaction.
#[derive(Debug, Default)]
pub(super) struct Retained {
    recordings: Vec<Vec<u8>>,
    bytes: usize,
    /// How many of them belong to the current [`Transaction`](super::Transaction).
    claimed: usize,
    /// Whether the SQL transaction also has other changes, so that it cannot be retained.
    has_other_changes: bool,
}

impl Retained {
    /// Adds the recording of a call that has just succeeded.
    pub(super) fn add(&mut self, writes: &[u8]) {
        assert_eq!(self.claimed, self.recordings.len(), "a call must not see unclaimed changes");
        self.bytes += writes.len();
        self.has_other_changes |= self.bytes > MAX_RETAINED_BYTES;
        if !self.has_other_changes && !writes.is_empty() {
            self.recordings.push(writes.to_vec());
            self.claimed += 1;
        }
    }

    pub(super) const fn mark_other_changes(&mut self) {
        self.has_other_changes = true;
    }

    /// Ends the current transaction. Returns whether the next one could claim its changes.
    pub(super) const fn release(&mut self) -> bool {
        self.claimed = 0;
        !self.has_other_changes && !self.recordings.is_empty()
    }

    fn try_claim(&mut self, writes: &[u8]) -> bool {
        let is_next = self.recordings.get(self.claimed).is_some_and(|next| next == writes);
        self.claimed += usize::from(is_next);
        is_next
    }
}

impl Writer {
    /// Makes the changes of `writes`, unless they are the next retained ones.
    pub(super) fn replay(&self, writes: &[u8]) -> io::Result<()> {
        if self.retained.borrow_mut().try_claim(writes) {
            return Ok(());
        }
        self.discard_unclaimed()?;
        self.execute_recording(writes)
    }

    /// Undoes the retained changes that the current transaction has not claimed.
    pub(super) fn discard_unclaimed(&self) -> io::Result<()> {
        let mut retained = self.retained.borrow_mut();
        if retained.claimed == retained.recordings.len() {
            return Ok(());
        }
        let Retained { recordings, claimed, .. } = std::mem::take(&mut *retained);
        drop(retained);
        self.reset().inspect_err(|_| self.abort()).map_err(io_error)?;
        recordings[..claimed].iter().try_for_each(|writes| self.execute_recording(writes))
    }

    fn execute_recording(&self, writes: &[u8]) -> io::Result<()> {
        self.retained.borrow_mut().mark_other_changes();
        recording::replay(self, writes).inspect_err(|_| self.abort())
    }
}
