//! Verifies that every acknowledged write was applied exactly once.

use serde::Serialize;

/// The expected and the actual growth of the counter.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
pub struct Verdict {
    /// Sum of the acknowledged writes.
    pub acked: i64,
    /// Sum of the writes with an unknown outcome. Zero unless the group was unavailable for the
    /// whole timeout of a write.
    #[serde(skip)]
    pub unknown: i64,
    /// Actual growth of the counter.
    pub growth: i64,
}

impl Verdict {
    /// Returns whether the growth equals the sum of the acknowledged writes, plus at most the
    /// writes with an unknown outcome.
    pub fn is_consistent(&self) -> bool {
        (self.acked..=self.acked + self.unknown).contains(&self.growth)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn detects_lost_and_duplicate_writes() {
        let consistent_growths = |unknown| {
            let is_consistent =
                |&growth: &i64| Verdict { acked: 5, unknown, growth }.is_consistent();
            Vec::from_iter((0..10).filter(is_consistent))
        };
        assert_eq!(consistent_growths(0), [5]);
        assert_eq!(consistent_growths(2), [5, 6, 7]);
    }
}
