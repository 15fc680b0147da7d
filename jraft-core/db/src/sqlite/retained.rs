//! Lets the leader commit what it has evaluated, without executing the statements again.
//!
//! The library drops the transaction of an evaluation, and usually replays the same recordings in
//! the next one. The store therefore delays its rollback. While the replays equal the *retained*
//! recordings, they only *claim* them. Anything else first rolls back, and executes the claimed
//! recordings, so the delay changes no result. Views use other connections, and do not see it.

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

    /// Claims `writes` if they are the next retained recording.
    pub(super) fn try_claim(&mut self, writes: &[u8]) -> bool {
        let is_next = self.recordings.get(self.claimed).is_some_and(|next| next == writes);
        self.claimed += usize::from(is_next);
        is_next
    }

    /// If any recording is unclaimed, forgets all, and returns the claimed ones. The caller must
    /// roll back, and execute them again.
    pub(super) fn take_claimed_prefix(&mut self) -> Option<Vec<Vec<u8>>> {
        if self.claimed == self.recordings.len() {
            return None;
        }
        let Self { mut recordings, claimed, .. } = std::mem::take(self);
        recordings.truncate(claimed);
        Some(recordings)
    }
}
