//! The position in the log that a database stores with its data.
#![cfg_attr(not(feature = "sim"), allow(unreachable_pub, reason = "the simulator exports it"))]

use std::fmt;

use jraft_spi::{ConfigurationEntry, GroupId, HistoryId, LogEntry, LogId, LogIndex, Term};

use super::error::ApplyError;

/// The last log entry whose changes a database holds.
///
/// A database stores the position in the same transaction as the changes, and returns it when it is
/// opened. Besides the entry's index and term, a position identifies the group and its history, so
/// that a swapped database is detected.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Position {
    id: LogId,
    /// `HistoryId::current` at the entry, or 0 if it is unknown.
    history_id: u64,
    group_hash: u64,
}

impl Position {
    /// The position of an empty database.
    pub const NONE: Self = Self { id: LogId::NONE, history_id: 0, group_hash: 0 };

    /// Returns the position of the entry `conf.id`, at which `conf` is in effect.
    pub(crate) fn new(group: &GroupId, conf: &ConfigurationEntry) -> Self {
        // Databases store this hash, so the function must not change.
        let group_hash = LogEntry::data_checksum(group.as_str().as_bytes());
        Self { id: conf.id, history_id: conf.history_id.current, group_hash }
    }

    /// Returns the position of another entry `id` of the same group, at which `history_id` is in
    /// effect.
    pub(crate) const fn at(self, id: LogId, history_id: HistoryId) -> Self {
        Self { id, history_id: history_id.current, ..self }
    }

    /// Returns the index and term of the entry.
    pub const fn id(self) -> LogId {
        self.id
    }

    /// Encodes the position. The encoding is stable across versions of this library.
    pub fn to_bytes(self) -> [u8; 32] {
        let fields = [self.id.index.0, self.id.term.0, self.history_id, self.group_hash];
        std::array::from_fn(|i| fields[i / 8].to_be_bytes()[i % 8])
    }

    /// Decodes the result of [`to_bytes`](Self::to_bytes).
    ///
    /// # Errors
    /// Returns an [`ApplyError`] unless `bytes` has 32 bytes.
    pub fn from_bytes(bytes: &[u8]) -> Result<Self, ApplyError> {
        let (&[index, term, history_id, group_hash], []) = bytes.as_chunks() else {
            let len = bytes.len();
            return Err(ApplyError::new(format!("a position has 32 bytes, but got {len}")));
        };
        let [index, term, history_id, group_hash] =
            [index, term, history_id, group_hash].map(u64::from_be_bytes);
        Ok(Self { id: LogId::new(LogIndex(index), Term(term)), history_id, group_hash })
    }

    #[cfg(feature = "wal")]
    pub(crate) const fn history_id(self) -> u64 {
        self.history_id
    }

    pub(crate) const fn is_in_group_of(self, other: Self) -> bool {
        self.group_hash == other.group_hash
    }

    /// Fails if this entry belongs to another history than a node that has stored `own_ids`. As in
    /// [`Self::matches`], an unknown history ID matches any other.
    pub(crate) fn check_in_history(self, own_ids: [HistoryId; 2]) -> Result<(), String> {
        let Some(known_id) = own_ids.iter().map(|id| id.latest()).find(|id| *id != 0) else {
            return Ok(());
        };
        if self.history_id == 0 || own_ids.iter().any(|id| self.is_known_in_history(*id)) {
            return Ok(());
        }
        Err(format!("its database holds {self}, but it is in history {known_id:016x}"))
    }

    /// Returns whether this entry belongs to the history `own_id` or to its parent. An unknown ID
    /// matches only an unknown one, so the result can be trusted if no log confirms the entry.
    pub(crate) fn is_known_in_history(self, own_id: HistoryId) -> bool {
        own_id.includes(self.history_id) || own_id.latest() == self.history_id
    }

    /// Fails if this entry was lost in the recovery with which the history `history_id` began. A
    /// database that holds it may have the only copy of those writes, and must not be replaced.
    pub(crate) fn check_not_after_fork(self, history_id: HistoryId) -> Result<(), String> {
        let HistoryId { current, parent, fork } = history_id;
        // Without a current ID, the fork is provisional.
        if current == 0 || parent == 0 || parent != self.history_id || self.id <= fork {
            return Ok(());
        }
        Err(format!(
            "the database holds {self}, which the group lost when it was recovered at index {}, so \
             they are from different histories",
            fork.index
        ))
    }

    /// Returns whether both name the same entry. An unknown history ID matches any other, because a
    /// SOFAJRaft leader strips the ID from the entries that it replicates.
    pub(crate) fn matches(self, other: Self) -> bool {
        let is_same_history =
            self.history_id == other.history_id || self.history_id == 0 || other.history_id == 0;
        self.id == other.id && self.is_in_group_of(other) && is_same_history
    }
}

impl fmt::Display for Position {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if *self == Self::NONE {
            return f.write_str("no entry");
        }
        write!(f, "entry {} of term {}", self.id.index, self.id.term)?;
        if self.history_id != 0 {
            write!(f, " in history {:016x}", self.history_id)?;
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn is_in_history_unless_all_known_ids_differ() {
        let is_in_history = |history_id, own_ids| {
            Position { history_id, ..Position::NONE }.check_in_history(own_ids).is_ok()
        };
        let unknown = HistoryId::UNKNOWN;
        let recovered = HistoryId { current: 2, parent: 1, fork: LogId::NONE };
        for own_ids in [[recovered, unknown], [unknown, recovered]] {
            let results = [0, 1, 2, 3].map(|history_id| is_in_history(history_id, own_ids));
            assert_eq!(results, [true, true, true, false]);
        }
        assert!(is_in_history(3, [unknown, unknown]));
    }

    #[test]
    fn unknown_id_does_not_prove_history() {
        let matches = |own_id| {
            [0, 1, 2, 3].map(|history_id| {
                Position { history_id, ..Position::NONE }.is_known_in_history(own_id)
            })
        };
        let recovered = HistoryId { current: 2, parent: 1, fork: LogId::NONE };
        assert_eq!(matches(recovered), [false, true, true, false]);
        assert_eq!(matches(HistoryId::UNKNOWN), [true, false, false, false]);
    }

    #[test]
    fn encoding_is_stable() {
        let id = LogId::new(LogIndex(7), Term(2));
        let conf = ConfigurationEntry { id, history_id: HistoryId::new(5), ..Default::default() };
        let position = Position::new(&"counter".parse().unwrap(), &conf);
        // The last field is the CRC-64/ECMA-182 of the name.
        let bytes = [7, 2, 5, 0xd01e_e5a9_c0cf_2dde].map(u64::to_be_bytes).concat();
        assert_eq!(position.to_bytes()[..], bytes);
        assert_eq!(Position::from_bytes(&bytes).unwrap(), position);
        assert_eq!(Position::NONE.to_bytes(), [0; 32]);
        for len in [0, 31, 33, 40] {
            assert!(Position::from_bytes(&vec![0; len]).is_err(), "{len}");
        }
    }
}
