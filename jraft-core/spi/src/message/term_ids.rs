//! The random IDs that distinguish two leaders of one term.

use std::sync::Arc;

use crate::entity::Term;
use crate::sim::threshold;

/// The IDs that the leaders of the latest terms have generated, in ascending order of the terms.
///
/// It has the size of a pointer, because every AppendEntries request has one, and most are empty.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct TermIds(Option<Arc<Vec<(Term, u64)>>>);

impl TermIds {
    /// The number of terms that are kept.
    pub const MAX_LEN: usize = 16;

    fn pairs(&self) -> &[(Term, u64)] {
        self.0.as_deref().map_or(&[], Vec::as_slice)
    }

    /// Returns the terms for which `other` has another ID.
    pub fn conflicts(&self, other: &Self) -> impl Iterator<Item = Term> {
        let differs = |(term, id): &&(Term, u64)| {
            other.pairs().iter().any(|(other_term, other_id)| other_term == term && other_id != id)
        };
        self.pairs().iter().filter(differs).map(|(term, _)| *term)
    }

    /// Sets the ID of `term`, and forgets the oldest term if there are too many.
    pub fn insert(&mut self, term: Term, id: u64) {
        let pairs = Arc::make_mut(self.0.get_or_insert_default());
        match pairs.binary_search_by_key(&term, |(term, _)| *term) {
            Ok(position) => pairs[position].1 = id,
            Err(position) => pairs.insert(position, (term, id)),
        }
        if pairs.len() > threshold("kept_term_ids", Self::MAX_LEN) {
            pairs.remove(0);
        }
    }

    /// Returns the IDs of `other`, and these for the further terms up to `last_kept`.
    #[must_use]
    pub fn merged(&self, last_kept: Term, other: &Self) -> Self {
        let kept = self.pairs().iter().filter(|(term, _)| *term <= last_kept);
        kept.chain(other.pairs()).copied().collect()
    }

    /// Returns whether no ID is known.
    pub fn is_empty(&self) -> bool {
        self.pairs().is_empty()
    }

    /// Returns each term, followed by its ID.
    pub fn to_wire(&self) -> impl Iterator<Item = u64> {
        self.pairs().iter().flat_map(|(term, id)| [term.0, *id])
    }

    /// Parses the output of [`to_wire`](Self::to_wire).
    pub fn from_wire(numbers: &[u64]) -> Self {
        numbers.as_chunks().0.iter().map(|[term, id]| (Term(*term), *id)).collect()
    }
}

impl FromIterator<(Term, u64)> for TermIds {
    fn from_iter<I: IntoIterator<Item = (Term, u64)>>(pairs: I) -> Self {
        let mut ids = Self::default();
        pairs.into_iter().for_each(|(term, id)| ids.insert(term, id));
        ids
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn keeps_latest_terms_in_order() {
        let ids: TermIds = (1..=40).rev().map(|term| (Term(term), 100 + term)).collect();
        let expected: Vec<u64> = (25..=40).flat_map(|term| [term, 100 + term]).collect();
        assert_eq!(ids.to_wire().collect::<Vec<_>>(), expected);
        assert_eq!(TermIds::from_wire(&[&expected[..], &[41]].concat()), ids);
    }

    #[test]
    fn only_common_terms_conflict() {
        let own = TermIds::from_wire(&[1, 11, 2, 22, 4, 44, 6, 66]);
        let other = TermIds::from_wire(&[1, 11, 2, 99, 3, 33]);
        assert_eq!(own.conflicts(&other).collect::<Vec<_>>(), [Term(2)]);
        let merged = own.merged(Term(4), &other);
        assert_eq!(merged, TermIds::from_wire(&[1, 11, 2, 99, 3, 33, 4, 44]));
    }
}
