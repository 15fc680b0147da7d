//! The history ID, which distinguishes groups that have the same name and member addresses.

use crate::entity::{LogId, LogIndex, Term};

/// A random ID that identifies a group's log history, and the point at which that history forked
/// from an earlier one.
///
/// The first leader generates the ID at bootstrap and stores it in the log. A group that is
/// recovered with a forced configuration or from a backup gets a new ID, because it may lack
/// entries that the old group acknowledged. SOFAJRaft has no history ID.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, serde::Serialize, serde::Deserialize)]
pub struct HistoryId {
    /// The current ID, or 0 if it is unknown or not yet generated.
    pub current: u64,
    /// The ID before the last recovery, or 0 if there was none.
    pub parent: u64,
    /// The last entry that this history inherited from `parent`, or [`LogId::NONE`] if there was no
    /// recovery.
    pub fork: LogId,
}

impl HistoryId {
    /// The ID of a group that has not bootstrapped, or of a peer that does not send one.
    pub const UNKNOWN: Self = Self::new(0);

    /// Creates the ID of a history that began with a bootstrap.
    pub const fn new(current: u64) -> Self {
        Self { current, parent: 0, fork: LogId::NONE }
    }

    /// Returns the values stored in messages and files: none for [`UNKNOWN`](Self::UNKNOWN),
    /// otherwise `current` and `parent`, followed by the index and the term of `fork` if it is set.
    pub fn to_wire(self) -> impl Iterator<Item = u64> {
        let count = match self {
            Self::UNKNOWN => 0,
            Self { fork: LogId::NONE, .. } => 2,
            _ => 4,
        };
        [self.current, self.parent, self.fork.index.0, self.fork.term.0].into_iter().take(count)
    }

    /// Parses the output of [`to_wire`](Self::to_wire). Returns [`UNKNOWN`](Self::UNKNOWN) unless
    /// there are two or four values, and the term is at most [`Term::MAX`].
    pub fn from_wire(numbers: &[u64]) -> Self {
        match *numbers {
            [current, parent] => Self { current, parent, fork: LogId::NONE },
            [current, parent, index, term] if term <= Term::MAX.0 => {
                Self { current, parent, fork: LogId::new(LogIndex(index), Term(term)) }
            }
            _ => Self::UNKNOWN,
        }
    }

    /// Returns the ID of a node that is recovered with a log that ends at `last`. Its `current` is
    /// 0 until the next leader generates one. The child of an unknown ID is unknown.
    pub const fn child(self, last: LogId) -> Self {
        match self.latest() {
            0 => Self::UNKNOWN,
            parent => Self { current: 0, parent, fork: last },
        }
    }

    /// Returns the latest ID that a leader has generated: `current`, or `parent` if no leader has
    /// been elected since a recovery.
    pub const fn latest(self) -> u64 {
        if self.current == 0 { self.parent } else { self.current }
    }

    /// Returns whether `id` is the current ID or its parent. Returns `false` for 0, the unknown ID.
    pub const fn includes(self, id: u64) -> bool {
        id != 0 && (id == self.current || id == self.parent)
    }

    /// Returns whether both IDs are known and differ, which means that the nodes belong to separate
    /// groups.
    pub const fn conflicts_with(self, other: Self) -> bool {
        self.current != 0 && other.current != 0 && self.current != other.current
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const FORK: LogId = LogId::new(LogIndex(7), Term(3));

    #[test]
    fn unknown_id_never_conflicts() {
        let (root, child) = (HistoryId::new(1), HistoryId { current: 2, parent: 1, fork: FORK });
        assert!(root.conflicts_with(child) && child.conflicts_with(root));
        for other in [root, root.child(FORK), HistoryId::UNKNOWN] {
            assert!(!root.conflicts_with(other) && !other.conflicts_with(root));
        }
    }

    #[test]
    fn includes_current_id_and_parent_but_not_unknown_id() {
        let included =
            |history: HistoryId| Vec::from_iter((0..4).filter(|id| history.includes(*id)));
        assert_eq!(included(HistoryId::new(1)), [1]);
        assert_eq!(included(HistoryId::new(1).child(FORK)), [1]);
        assert_eq!(included(HistoryId { current: 2, parent: 1, fork: FORK }), [1, 2]);
        assert_eq!(included(HistoryId::UNKNOWN), [0; 0]);
    }

    #[test]
    fn repeated_recovery_without_leader_keeps_parent() {
        let recovered = HistoryId::new(1).child(LogId::NONE);
        assert_eq!(recovered.child(FORK), HistoryId { current: 0, parent: 1, fork: FORK });
        assert_eq!(HistoryId::UNKNOWN.child(FORK), HistoryId::UNKNOWN);
    }

    #[test]
    fn fork_term_above_maximum_makes_id_unknown() {
        let with_term = |term| HistoryId::from_wire(&[2, 1, 7, term]);
        assert_eq!(with_term(Term::MAX.0).fork, LogId::new(LogIndex(7), Term::MAX));
        assert_eq!(with_term(Term::MAX.0 + 1), HistoryId::UNKNOWN);
    }

    #[test]
    fn wire_format_omits_unset_values() {
        for (id, numbers) in [
            (HistoryId::UNKNOWN, &[][..]),
            (HistoryId::new(1), &[1, 0]),
            (HistoryId { current: 2, parent: 1, fork: FORK }, &[2, 1, 7, 3]),
        ] {
            assert_eq!(id.to_wire().collect::<Vec<_>>(), numbers);
            assert_eq!(HistoryId::from_wire(numbers), id);
        }
    }
}
