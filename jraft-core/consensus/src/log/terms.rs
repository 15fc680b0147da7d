//! Looks up the term of any entry without disk access, by storing the first index of each term.
//!
//! Corresponds to `LogManager#getTerm` in SOFAJRaft, which may read storage under the node lock.

use std::collections::VecDeque;

use jraft_spi::{LogId, LogIndex, Term};

/// Maps log indexes to terms.
#[derive(Clone, Debug)]
pub(crate) struct TermIndex {
    /// The last compacted entry, or `LogId::NONE`.
    base: LogId,
    /// The last index, which equals that of `base` if the log is empty.
    last: LogIndex,
    /// The first index of each term, in ascending order.
    starts: VecDeque<(LogIndex, Term)>,
}

impl TermIndex {
    pub(crate) fn new(base: LogId, last: LogIndex, starts: &[(LogIndex, Term)]) -> Self {
        Self { base, last: last.max(base.index), starts: starts.iter().copied().collect() }
    }

    pub(crate) const fn base(&self) -> LogId {
        self.base
    }

    /// Returns the ID of the last entry, or `base` if the log is empty.
    #[inline]
    pub(crate) fn last(&self) -> LogId {
        match self.starts.back() {
            Some(&(_, term)) => LogId::new(self.last, term),
            None => self.base,
        }
    }

    /// Returns the term at `index`, which may also be the index of `base`. Returns `Term::ZERO` for
    /// index 0, and `None` for other indexes outside the log.
    pub(crate) fn term_at(&self, index: LogIndex) -> Option<Term> {
        if index == self.base.index {
            return Some(self.base.term);
        }
        if index == LogIndex::ZERO {
            return Some(Term::ZERO);
        }
        if index < self.base.index || index > self.last {
            return None;
        }
        let next_position = self.starts.partition_point(|&(start, _)| start <= index);
        let (_, term) = self.starts[next_position - 1];
        Some(term)
    }

    /// Appends `count` entries of one term.
    pub(crate) fn push(&mut self, term: Term, count: u64) {
        let last_term = self.last().term;
        assert!(term >= last_term, "log terms must not decrease: {term} after {last_term}");
        if self.starts.back().is_none_or(|&(_, last_term)| last_term != term) {
            self.starts.push_back((self.last.next(), term));
        }
        self.last = LogIndex(self.last.0 + count);
    }

    /// Removes the entries after `last_kept`.
    pub(crate) fn truncate_suffix(&mut self, last_kept: LogIndex) {
        assert!(last_kept >= self.base.index, "truncation must not reach compacted entries");
        self.last = last_kept.min(self.last);
        while self.starts.back().is_some_and(|&(start, _)| start > last_kept) {
            self.starts.pop_back();
        }
    }

    /// Removes the entries up to and including `base`, which must be in the log.
    pub(crate) fn compact(&mut self, base: LogIndex) {
        let term = self.term_at(base).expect("compaction index must be in the log");
        self.base = LogId::new(base, term);
        while self.starts.get(1).is_some_and(|&(start, _)| start <= base.next()) {
            self.starts.pop_front();
        }
        if base == self.last {
            self.starts.clear();
        } else if let Some((start, _)) = self.starts.front_mut() {
            *start = base.next();
        }
    }

    /// Removes all entries. The log then starts after `base`.
    pub(crate) fn reset(&mut self, base: LogId) {
        *self = Self::new(base, base.index, &[]);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Builds an index from `(term, number of entries)` pairs.
    fn term_index(runs: &[(u64, u64)]) -> TermIndex {
        let mut terms = TermIndex::new(LogId::NONE, LogIndex::ZERO, &[]);
        for &(term, count) in runs {
            terms.push(Term(term), count);
        }
        terms
    }

    fn all_terms(terms: &TermIndex, upto: u64) -> Vec<Option<u64>> {
        (0..=upto).map(|i| terms.term_at(LogIndex(i)).map(|term| term.0)).collect()
    }

    #[test]
    fn returns_term_of_every_index() {
        let terms = term_index(&[(1, 3), (1, 1), (4, 2), (9, 1)]);
        let expected =
            [Some(0), Some(1), Some(1), Some(1), Some(1), Some(4), Some(4), Some(9), None];
        assert_eq!(all_terms(&terms, 8), expected);
        assert_eq!(terms.last(), LogId::new(LogIndex(7), Term(9)));
    }

    #[test]
    fn truncates_suffix() {
        let mut terms = term_index(&[(1, 3), (4, 2), (9, 1)]);
        terms.truncate_suffix(LogIndex(4));
        assert_eq!(terms.last(), LogId::new(LogIndex(4), Term(4)));
        assert_eq!(terms.term_at(LogIndex(5)), None);
        terms.truncate_suffix(LogIndex(0));
        assert_eq!(terms.last(), LogId::NONE);
        terms.push(Term(7), 1);
        assert_eq!(terms.last(), LogId::new(LogIndex(1), Term(7)));
    }

    #[test]
    fn compaction_retains_base_term() {
        for base in 0..=6 {
            let mut terms = term_index(&[(1, 3), (4, 2), (9, 1)]);
            let original_terms = all_terms(&terms, 7);
            terms.compact(LogIndex(base));
            let expected_term =
                |i: usize| if i > 0 && i < base as usize { None } else { original_terms[i] };
            assert_eq!(
                all_terms(&terms, 7),
                (0..=7).map(expected_term).collect::<Vec<_>>(),
                "{base}"
            );
            assert_eq!(terms.last(), LogId::new(LogIndex(6), Term(9)));
            terms.push(Term(9), 1);
            assert_eq!(terms.term_at(LogIndex(7)), Some(Term(9)));
        }
    }

    #[test]
    fn resets_to_snapshot() {
        let mut terms = term_index(&[(1, 3)]);
        let base = LogId::new(LogIndex(8), Term(5));
        terms.reset(base);
        assert_eq!((terms.last(), terms.term_at(LogIndex(8))), (base, Some(Term(5))));
        assert_eq!((terms.term_at(LogIndex(3)), terms.term_at(LogIndex(9))), (None, None));
        terms.push(Term(6), 1);
        assert_eq!(terms.last(), LogId::new(LogIndex(9), Term(6)));
    }

    #[test]
    #[should_panic(expected = "log terms must not decrease")]
    fn panics_on_decreasing_term() {
        term_index(&[(4, 1), (3, 1)]);
    }
}
