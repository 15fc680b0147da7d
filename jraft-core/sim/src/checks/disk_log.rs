//! A model of a node's on-disk log and of the changes to that log.

use std::fmt;

use jraft_core::storage::LogEntry;
use jraft_core::{LogId, LogIndex, PeerId};

/// Identifies an entry and its contents.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Fingerprint {
    /// The entry's index and term.
    pub id: LogId,
    /// A hash of the entry's kind, configuration and payload.
    pub hash: u64,
}

impl Fingerprint {
    /// Computes the fingerprint of `entry`.
    pub fn from_entry(entry: &LogEntry) -> Self {
        let mut hash = entry.kind as u64 ^ 0xcbf2_9ce4_8422_2325;
        for chunk in entry.data.chunks(8) {
            let mut word = [0; 8];
            word[..chunk.len()].copy_from_slice(chunk);
            hash = (hash ^ u64::from_le_bytes(word)).wrapping_mul(0x9e37_79b9_7f4a_7c15);
            hash ^= hash >> 29;
        }
        if let Some(conf) = &entry.conf {
            let lists = [&conf.peers, &conf.old_peers, &conf.learners, &conf.old_learners];
            for list in lists {
                hash = (hash ^ list.len() as u64).wrapping_mul(0x9e37_79b9_7f4a_7c15);
                let peers = list.iter().map(PeerId::checksum);
                hash = peers.fold(hash, |hash, peer| hash.rotate_left(7) ^ peer);
            }
        }
        Self { id: entry.id, hash: hash ^ entry.data.len() as u64 }
    }
}

/// The entries of a log, starting at index `first`. Earlier entries are in a snapshot. Each entry
/// is represented by its fingerprint: its ID and a hash of its contents.
#[derive(Clone, Debug, PartialEq)]
pub struct DiskLog {
    first: LogIndex,
    fingerprints: Vec<Fingerprint>,
}

/// A borrowed range of a log.
#[derive(Clone, Copy, Debug, PartialEq)]
pub struct LogSlice<'a> {
    /// The index of the first entry. If the range is empty, the index that its first entry would
    /// have.
    pub first: LogIndex,
    /// The fingerprint of each entry, in index order.
    pub fingerprints: &'a [Fingerprint],
}

impl Default for DiskLog {
    fn default() -> Self {
        Self::new(LogIndex(1), Vec::new())
    }
}

impl<'a> LogSlice<'a> {
    /// Returns the last index, or `first - 1` if the range is empty.
    pub fn last(self) -> LogIndex {
        LogIndex(self.first.0 + self.fingerprints.len() as u64 - 1)
    }

    /// Returns the entry at `index`.
    pub fn get(self, index: LogIndex) -> Option<&'a Fingerprint> {
        self.fingerprints.get(index.0.checked_sub(self.first.0)? as usize)
    }

    /// Returns the entries from `first` to `last`, inclusive.
    pub fn range(self, first: LogIndex, last: LogIndex) -> Self {
        let first = first.max(self.first);
        let position = |index: u64| ((index - self.first.0) as usize).min(self.fingerprints.len());
        let from = position(first.0);
        let to = position(last.next().0.max(first.0));
        Self { first, fingerprints: &self.fingerprints[from..to] }
    }

    /// Returns the first index at which two logs differ, ignoring entries that either has
    /// compacted.
    pub fn first_differing_index(self, other: LogSlice<'_>) -> Option<LogIndex> {
        let last_common = self.last_common_index(other);
        (last_common < self.last().max(other.last())).then(|| last_common.next())
    }

    /// Returns the last index up to which both ranges have the same entries.
    fn last_common_index(self, other: LogSlice<'_>) -> LogIndex {
        let first = self.first.max(other.first);
        let ours = self.range(first, self.last()).fingerprints;
        let theirs = other.range(first, other.last()).fingerprints;
        let equal_count =
            ours.iter().zip(theirs).take_while(|(ours, theirs)| ours == theirs).count();
        LogIndex(first.0 - 1 + equal_count as u64)
    }
}

impl DiskLog {
    /// Creates a log that starts at index `first`.
    pub const fn new(first: LogIndex, fingerprints: Vec<Fingerprint>) -> Self {
        Self { first, fingerprints }
    }

    /// Returns the whole log as a slice.
    pub fn as_slice(&self) -> LogSlice<'_> {
        LogSlice { first: self.first, fingerprints: &self.fingerprints }
    }

    fn compact_before(&mut self, first: LogIndex) {
        let removed_count = first.0.saturating_sub(self.first.0) as usize;
        self.fingerprints.drain(..removed_count.min(self.fingerprints.len()));
        self.first = first.max(self.first);
    }

    fn truncate_after(&mut self, last: LogIndex) {
        self.fingerprints.truncate(last.next().0.saturating_sub(self.first.0) as usize);
    }
}

/// A change to the log.
#[derive(Clone, Debug)]
pub(super) enum Change {
    Append(Vec<Fingerprint>),
    /// Removes all entries after this index.
    TruncateAfter(LogIndex),
    /// Removes all entries before this index.
    CompactBefore(LogIndex),
    /// Removes all entries. The next entry has this index.
    Reset(LogIndex),
    /// Replaces the log with the one recovered at startup.
    Recovered(DiskLog),
}

impl Change {
    pub(super) fn apply(&self, log: &mut DiskLog) {
        match self {
            Self::Append(fingerprints) => log.fingerprints.extend_from_slice(fingerprints),
            Self::TruncateAfter(last_kept) => log.truncate_after(*last_kept),
            Self::CompactBefore(first_kept) => log.compact_before(*first_kept),
            Self::Reset(next) => *log = DiskLog::new(*next, Vec::new()),
            Self::Recovered(recovered) => log.clone_from(recovered),
        }
    }

    /// Returns the range of `log` that this change leaves intact.
    pub(super) fn retained_range<'a>(&self, log: LogSlice<'a>) -> LogSlice<'a> {
        match self {
            Self::Append(_) => log,
            Self::TruncateAfter(last_kept) => log.range(log.first, *last_kept),
            Self::CompactBefore(first_kept) => log.range(*first_kept, log.last()),
            Self::Reset(next) => LogSlice { first: *next, fingerprints: &[] },
            Self::Recovered(recovered) => {
                log.range(recovered.first, log.last_common_index(recovered.as_slice()))
            }
        }
    }
}

impl fmt::Display for Change {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let index_range = |fingerprints: &[Fingerprint]| {
            let index = |fingerprint: &Fingerprint| fingerprint.id.index.0;
            (fingerprints.first().map_or(0, index), fingerprints.last().map_or(0, index))
        };
        match self {
            Self::Append(fingerprints) => write!(f, "append {:?}", index_range(fingerprints)),
            Self::TruncateAfter(last_kept) => write!(f, "truncate to {last_kept}"),
            Self::CompactBefore(first_kept) => write!(f, "compact before {first_kept}"),
            Self::Reset(next) => write!(f, "reset to {next}"),
            Self::Recovered(recovered) => {
                write!(f, "recovered {:?}", index_range(&recovered.fingerprints))
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::super::support::fingerprint;
    use super::*;

    /// Returns a log with entries of the given terms, starting at `first`.
    fn log(first: u64, terms: &[u64]) -> DiskLog {
        let fingerprints = (first..).zip(terms).map(|(index, &term)| fingerprint(index, term, "x"));
        DiskLog::new(LogIndex(first), fingerprints.collect())
    }

    /// Returns the first index of `slice` and the term of each entry.
    fn terms(slice: LogSlice<'_>) -> (u64, Vec<u64>) {
        (
            slice.first.0,
            slice.fingerprints.iter().map(|fingerprint| fingerprint.id.term.0).collect(),
        )
    }

    #[test]
    fn each_change_yields_expected_log_and_retained_range() {
        let index = LogIndex;
        for (change, expected, retained) in [
            (Change::TruncateAfter(index(5)), (4, vec![1, 2]), (4, vec![1, 2])),
            (Change::TruncateAfter(index(2)), (4, vec![]), (4, vec![])),
            (Change::CompactBefore(index(6)), (6, vec![3]), (6, vec![3])),
            (Change::CompactBefore(index(9)), (9, vec![]), (9, vec![])),
            (Change::CompactBefore(index(2)), (4, vec![1, 2, 3]), (4, vec![1, 2, 3])),
            (Change::Reset(index(9)), (9, vec![]), (9, vec![])),
            (Change::Recovered(log(5, &[2, 9, 9])), (5, vec![2, 9, 9]), (5, vec![2])),
        ] {
            let before = log(4, &[1, 2, 3]);
            assert_eq!(terms(change.retained_range(before.as_slice())), retained, "{change}");
            let mut after = before.clone();
            change.apply(&mut after);
            assert_eq!(terms(after.as_slice()), expected, "{change}");
            assert_eq!(after.as_slice().get(index(3)), None);
        }
    }
}
