//! `ClusterId`: which group this is. Two groups can have the same name, and members with the same addresses.

/// The number of the history that a group has, and of the one out of which it grew.
///
/// The first leader of a group draws the number and writes it into the log. A group that goes on with few survivors, or from a copy, begins
/// a new history: it may lack what the old one has acknowledged. SOFAJRaft knows nothing of this.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, serde::Serialize, serde::Deserialize)]
pub struct ClusterId {
    /// This history; 0 if it is not known.
    pub current: u64,
    /// The history before it; 0 if there is none.
    pub parent: u64,
}

impl ClusterId {
    /// Nothing is known.
    pub const UNKNOWN: Self = Self { current: 0, parent: 0 };

    /// As messages and files hold it: nothing, or both numbers.
    pub fn to_wire(self) -> impl Iterator<Item = u64> {
        [self.current, self.parent].into_iter().filter(move |_| self != Self::UNKNOWN)
    }

    /// Reads [`Self::numbers`].
    pub fn from_wire(numbers: &[u64]) -> Self {
        match *numbers {
            [own, parent] => Self { current: own, parent },
            _ => Self::UNKNOWN,
        }
    }

    /// What follows when a group goes on without those who have its newest entries. The next leader draws the number.
    pub const fn child(self) -> Self {
        match self.current {
            // It has begun anew already, and no leader has drawn a number since.
            0 => self,
            own => Self { current: 0, parent: own },
        }
    }

    /// Whether these are two histories for certain: what clients write into one of them, the other one lacks.
    pub const fn conflicts_with(self, other: Self) -> bool {
        self.current != 0 && other.current != 0 && self.current != other.current
    }

    /// Whether a member of this history may hear one of `other`: it is the same history, or one that grew out of this. What is not known
    /// may be.
    pub const fn accepts(self, other: Self) -> bool {
        match (self.current, other.current) {
            (_, 0) => true,
            // This history has begun anew, and refuses those that stay in the old one.
            (0, theirs) => theirs != self.parent,
            (ours, theirs) => ours == theirs || ours == other.parent,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn what_is_not_known_is_not_apart() {
        let of = |own, parent| ClusterId { current: own, parent };
        assert!(of(1, 0).conflicts_with(of(2, 1)) && of(2, 1).conflicts_with(of(1, 0)));
        for other in [of(1, 0), of(0, 1), ClusterId::UNKNOWN] {
            assert!(!of(1, 0).conflicts_with(other) && !other.conflicts_with(of(1, 0)));
        }
    }

    #[test]
    fn only_the_same_history_and_its_child_are_heard() {
        let of = |own, parent| ClusterId { current: own, parent };
        let (old, reset, new) = (of(1, 0), of(1, 0).child(), of(2, 1));
        assert_eq!((reset, reset.child()), (of(0, 1), of(0, 1)));
        for (ours, theirs, heard) in [
            (old, old, true),
            (old, ClusterId::UNKNOWN, true),
            (ClusterId::UNKNOWN, old, true),
            (old, reset, true),
            (reset, old, false),
            (reset, new, true),
            (old, new, true),
            (new, old, false),
            (old, of(3, 0), false),
            (new, of(3, 2), true),
            (old, of(3, 2), false),
        ] {
            assert_eq!(ours.accepts(theirs), heard, "{ours:?} hears {theirs:?}");
        }
    }
}
