//! The cluster ID, which distinguishes groups that have the same name and member addresses.

/// A random ID that identifies a group's log history. Also holds the ID that the group had before
/// its last disaster recovery.
///
/// The first leader generates the ID at bootstrap and stores it in the log. A group that is
/// recovered with a forced configuration or from a backup gets a new ID, because it may lack
/// entries that the old group acknowledged. SOFAJRaft has no cluster ID.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, serde::Serialize, serde::Deserialize)]
pub struct ClusterId {
    /// The current ID, or 0 if it is unknown or not yet generated.
    pub current: u64,
    /// The ID before the last recovery, or 0 if there was none.
    pub parent: u64,
}

impl ClusterId {
    /// The ID of a group that has not bootstrapped, or of a peer that does not send one.
    pub const UNKNOWN: Self = Self { current: 0, parent: 0 };

    /// Returns the values stored in messages and files: none for [`UNKNOWN`](Self::UNKNOWN),
    /// otherwise `current` and `parent`.
    pub fn to_wire(self) -> impl Iterator<Item = u64> {
        [self.current, self.parent].into_iter().filter(move |_| self != Self::UNKNOWN)
    }

    /// Parses the output of [`to_wire`](Self::to_wire). Returns [`UNKNOWN`](Self::UNKNOWN) unless
    /// there are exactly two values.
    pub fn from_wire(numbers: &[u64]) -> Self {
        match *numbers {
            [current, parent] => Self { current, parent },
            _ => Self::UNKNOWN,
        }
    }

    /// Returns the ID after a recovery that may have lost committed entries. Its `current` is 0
    /// until the next leader generates one.
    pub const fn child(self) -> Self {
        match self.current {
            // The group was already recovered, and no leader has generated an ID since then.
            0 => self,
            parent => Self { current: 0, parent },
        }
    }

    /// Returns whether both IDs are known and differ, which means that the nodes belong to separate
    /// groups.
    pub const fn conflicts_with(self, other: Self) -> bool {
        self.current != 0 && other.current != 0 && self.current != other.current
    }

    /// Returns whether a node with this ID accepts RPCs from a node with `other`.
    ///
    /// RPCs are accepted if `other` is the same ID, is unknown, or is a direct child of this ID. A
    /// direct child is the ID that this group gets when it is recovered once.
    pub const fn accepts(self, other: Self) -> bool {
        match (self.current, other.current) {
            (_, 0) => true,
            // This node was recovered and has no new ID yet, so it rejects only nodes that still
            // have its old ID. (If its ID is unknown instead, `parent` is 0 and it accepts all.)
            (0, other_id) => other_id != self.parent,
            (own_id, other_id) => own_id == other_id || own_id == other.parent,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn unknown_id_never_conflicts() {
        let id = |current, parent| ClusterId { current, parent };
        assert!(id(1, 0).conflicts_with(id(2, 1)) && id(2, 1).conflicts_with(id(1, 0)));
        for other in [id(1, 0), id(0, 1), ClusterId::UNKNOWN] {
            assert!(!id(1, 0).conflicts_with(other) && !other.conflicts_with(id(1, 0)));
        }
    }

    #[test]
    fn accepts_only_same_id_or_child() {
        let id = |current, parent| ClusterId { current, parent };
        let (old, recovered, new) = (id(1, 0), id(1, 0).child(), id(2, 1));
        assert_eq!((recovered, recovered.child()), (id(0, 1), id(0, 1)));
        for (local, remote, expected) in [
            (old, old, true),
            (old, ClusterId::UNKNOWN, true),
            (ClusterId::UNKNOWN, old, true),
            (old, recovered, true),
            (recovered, old, false),
            (recovered, new, true),
            (old, new, true),
            (new, old, false),
            (old, id(3, 0), false),
            (new, id(3, 2), true),
            (old, id(3, 2), false),
        ] {
            assert_eq!(local.accepts(remote), expected, "{local:?} accepts {remote:?}");
        }
    }
}
