//! Terms, log indexes and log IDs. Corresponds to SOFAJRaft's `LogId`.

use std::cmp::Ordering;
use std::fmt;

use super::crc64::crc64_pair;

/// A Raft term. The first election is for term 1.
#[derive(
    Debug,
    Clone,
    Copy,
    PartialEq,
    Eq,
    PartialOrd,
    Ord,
    Hash,
    Default,
    serde::Serialize,
    serde::Deserialize,
)]
pub struct Term(pub u64);

/// A position in the log. The first entry has index 1.
#[derive(
    Debug,
    Clone,
    Copy,
    PartialEq,
    Eq,
    PartialOrd,
    Ord,
    Hash,
    Default,
    serde::Serialize,
    serde::Deserialize,
)]
pub struct LogIndex(pub u64);

/// The index and term of a log entry.
///
/// IDs are ordered by term, then by index. This is the order that Raft's election restriction uses:
/// of two logs, the one whose last entry has the greater ID is more up to date.
#[derive(
    Debug, Clone, Copy, PartialEq, Eq, Hash, Default, serde::Serialize, serde::Deserialize,
)]
pub struct LogId {
    /// The position of the entry in the log.
    pub index: LogIndex,
    /// The term of the leader that created the entry.
    pub term: Term,
}

impl Term {
    /// The term before the first election.
    pub const ZERO: Self = Self(0);

    /// The maximum term accepted from a peer or a file.
    ///
    /// Elections never reach it, so a higher term indicates corruption. The limit is far below
    /// `i64::MAX`, the largest term that messages can encode, so an accepted term can always be
    /// incremented.
    pub const MAX: Self = Self(1 << 62);

    /// Returns the next term, saturating at `u64::MAX`.
    #[must_use]
    pub const fn next(self) -> Self {
        Self(self.0.saturating_add(1))
    }
}

impl LogIndex {
    /// The index before the first entry.
    pub const ZERO: Self = Self(0);

    /// Returns the next index, saturating at `u64::MAX`.
    #[must_use]
    pub const fn next(self) -> Self {
        Self(self.0.saturating_add(1))
    }

    /// Returns the previous index, saturating at 0.
    #[must_use]
    pub const fn prev(self) -> Self {
        Self(self.0.saturating_sub(1))
    }
}

impl LogId {
    /// The ID that represents "no entry": index 0, term 0.
    pub const NONE: Self = Self::new(LogIndex::ZERO, Term::ZERO);

    /// Creates the ID of the entry at `index` in `term`.
    pub const fn new(index: LogIndex, term: Term) -> Self {
        Self { index, term }
    }

    /// Returns a fencing token: a number that is greater for every later entry of the group.
    ///
    /// The token is the sum of the term and the index. Unlike the index alone, it also grows across
    /// a restore from a backup and a forced configuration, which may discard entries. After such a
    /// recovery, the term starts at the wall clock time of the first leader, in microseconds since
    /// 1970. The token therefore grows if that clock is correct, and if the group has averaged
    /// fewer than a million entries per second since its previous recovery.
    ///
    /// # Examples
    ///
    /// ```
    /// use jraft_spi::{LogId, LogIndex, Term};
    ///
    /// let before_restore = LogId::new(LogIndex(103), Term(2));
    /// let after_restore = LogId::new(LogIndex(4), Term(1_767_225_600_000_000));
    /// assert!(after_restore.fencing_token() > before_restore.fencing_token());
    /// ```
    pub const fn fencing_token(self) -> u64 {
        self.term.0.saturating_add(self.index.0)
    }

    /// Computes the CRC-64 of the index and term.
    pub fn checksum(self) -> u64 {
        crc64_pair(self.index.0, self.term.0)
    }
}

impl From<u64> for Term {
    fn from(term: u64) -> Self {
        Self(term)
    }
}

impl fmt::Display for Term {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.fmt(f)
    }
}

impl From<u64> for LogIndex {
    fn from(index: u64) -> Self {
        Self(index)
    }
}

impl fmt::Display for LogIndex {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.fmt(f)
    }
}

impl Ord for LogId {
    fn cmp(&self, other: &Self) -> Ordering {
        (self.term, self.index).cmp(&(other.term, other.index))
    }
}

impl PartialOrd for LogId {
    fn partial_cmp(&self, other: &Self) -> Option<Ordering> {
        Some(self.cmp(other))
    }
}

impl fmt::Display for LogId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "LogId [index={}, term={}]", self.index, self.term)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn id(index: u64, term: u64) -> LogId {
        LogId::new(LogIndex(index), Term(term))
    }

    // SOFAJRaft: LogIdTest
    #[test]
    fn orders_by_term_then_index() {
        assert!(id(1, 2) > id(9, 1));
        assert!(id(2, 1) > id(1, 1));
        assert_eq!(id(0, 0), LogId::NONE);
        assert_eq!(LogId::default(), LogId::NONE);
    }

    #[test]
    fn next_and_prev_saturate() {
        assert_eq!(LogIndex(1).prev(), LogIndex::ZERO);
        assert_eq!(LogIndex::ZERO.prev(), LogIndex::ZERO);
        assert_eq!(LogIndex(1).next(), LogIndex(2));
        assert_eq!(LogIndex(u64::MAX).next(), LogIndex(u64::MAX));
        assert_eq!(Term(1).next(), Term(2));
    }

    #[test]
    fn displays_log_id_and_padded_term() {
        assert_eq!(id(1, 2).to_string(), "LogId [index=1, term=2]");
        assert_eq!(format!("{:>3}", Term(7)), "  7");
    }
}
