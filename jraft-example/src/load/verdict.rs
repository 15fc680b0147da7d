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
    /// Combines the verdicts of several groups. Returns the first inconsistent one, because errors
    /// could cancel out in a sum, and otherwise the sum.
    pub fn combine(verdicts: &[Self]) -> Self {
        let sum = |field: fn(&Self) -> i64| verdicts.iter().map(field).sum();
        verdicts.iter().copied().find(|verdict| !verdict.is_consistent()).unwrap_or_else(|| Self {
            acked: sum(|verdict| verdict.acked),
            unknown: sum(|verdict| verdict.unknown),
            growth: sum(|verdict| verdict.growth),
        })
    }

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

    #[test]
    fn detects_write_applied_in_wrong_group() {
        let verdict = |growth| Verdict { acked: 5, unknown: 0, growth };
        assert!(Verdict::combine(&[verdict(5), verdict(5)]).is_consistent());
        assert!(!Verdict::combine(&[verdict(5), verdict(4), verdict(6)]).is_consistent());
    }
}
