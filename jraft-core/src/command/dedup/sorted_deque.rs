//! An ordered map for keys that are inserted near the back and removed from the front.
//!
//! The dedup table is updated for every request on every member. With a `BTreeMap`, its searches
//! took as long as everything else that the FSM worker does for a command.
//!
//! The test `behaves_like_btree_map` checks the order of the keys and the number of chunks.

use std::collections::VecDeque;

/// The maximum length of a chunk. It bounds the cost of an insertion in the middle.
const CHUNK_LEN: usize = 128;

/// A sorted list of chunks. No chunk is empty.
#[derive(Debug)]
pub(crate) struct SortedDeque<K, V> {
    chunks: VecDeque<VecDeque<(K, V)>>,
    len: usize,
}

impl<K: Ord + Copy, V> SortedDeque<K, V> {
    pub(crate) const fn len(&self) -> usize {
        self.len
    }

    /// Returns the memory that the chunks take.
    pub(crate) fn bytes(&self) -> usize {
        self.chunks.len() * CHUNK_LEN * size_of::<(K, V)>()
    }

    pub(crate) fn first_key(&self) -> Option<K> {
        let (key, _) = self.chunks.front()?.front()?;
        Some(*key)
    }

    pub(crate) fn last_key(&self) -> Option<K> {
        let (key, _) = self.chunks.back()?.back()?;
        Some(*key)
    }

    pub(crate) fn get(&self, key: K) -> Option<&V> {
        let (chunk, position) = self.search(key);
        let (_, value) = &self.chunks.get(chunk)?[position.ok()?];
        Some(value)
    }

    pub(crate) fn get_mut(&mut self, key: K) -> Option<&mut V> {
        let (chunk, position) = self.search(key);
        let (_, value) = &mut self.chunks.get_mut(chunk)?[position.ok()?];
        Some(value)
    }

    /// Inserts a key that the map does not contain.
    pub(crate) fn insert(&mut self, key: K, value: V) {
        let (mut chunk, position) = self.search(key);
        let mut position = position.expect_err("the key must be new");
        if self.chunks.is_empty() {
            self.chunks.push_back(VecDeque::new());
        } else if self.chunks[chunk].len() == CHUNK_LEN {
            // Ascending keys leave full chunks behind. Others split a chunk in half.
            let is_last = chunk + 1 == self.chunks.len() && position == CHUNK_LEN;
            let split_at = if is_last { CHUNK_LEN } else { CHUNK_LEN / 2 };
            let mut upper = VecDeque::with_capacity(CHUNK_LEN);
            upper.extend(self.chunks[chunk].drain(split_at..));
            self.chunks.insert(chunk + 1, upper);
            if position >= split_at {
                chunk += 1;
                position -= split_at;
            }
        }

        self.chunks[chunk].insert(position, (key, value));
        self.len += 1;
        assert!(self.chunks[chunk].len() <= CHUNK_LEN, "a full chunk must be split");
    }

    pub(crate) fn pop_first(&mut self) -> Option<(K, V)> {
        let first = self.chunks.front_mut()?.pop_front().expect("no chunk may be empty");
        self.chunks.pop_front_if(|chunk| chunk.is_empty());
        self.len -= 1;
        Some(first)
    }

    pub(crate) fn iter(&self) -> impl Iterator<Item = &(K, V)> {
        self.chunks.iter().flatten()
    }

    /// Returns the entries from `start` on, in ascending order.
    pub(crate) fn iter_mut_from(&mut self, start: K) -> impl Iterator<Item = (K, &mut V)> {
        let (chunk, Ok(position) | Err(position)) = self.search(start);
        let entries = self.chunks.range_mut(chunk..).flatten().skip(position);
        entries.map(|(key, value)| (*key, value))
    }

    /// Returns the chunk for `key`, and the result of a binary search in that chunk.
    fn search(&self, key: K) -> (usize, Result<usize, usize>) {
        let Some(last) = self.chunks.back() else { return (0, Err(0)) };
        let (last_key, _) = &last[last.len() - 1];
        if *last_key < key {
            return (self.chunks.len() - 1, Err(last.len()));
        }

        let starts_after_key = |chunk: usize| {
            let (first_key, _) = &self.chunks[chunk][0];
            *first_key > key
        };
        // Double the distance from the back, so that a recent key is found in recent chunks.
        let mut high = self.chunks.len();
        let mut low = high - 1;
        let mut step = 1;
        while low > 0 && starts_after_key(low) {
            high = low;
            low = low.saturating_sub(step);
            step *= 2;
        }

        while high - low > 1 {
            let middle = low.midpoint(high);
            if starts_after_key(middle) {
                high = middle;
            } else {
                low = middle;
            }
        }
        (low, self.chunks[low].binary_search_by_key(&key, |(key, _)| *key))
    }
}

impl<K, V> Default for SortedDeque<K, V> {
    fn default() -> Self {
        Self { chunks: VecDeque::new(), len: 0 }
    }
}

impl<K: Ord + Copy, V: PartialEq> PartialEq for SortedDeque<K, V> {
    fn eq(&self, other: &Self) -> bool {
        self.iter().eq(other.iter())
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use jraft_spi::env::{Rng, SeededRng};

    use super::*;

    #[test]
    fn behaves_like_btree_map() {
        // Keys are ascending, nearly ascending, or random.
        for spread in [1, 300, 100_000] {
            let mut random = SeededRng::new(spread).stream("keys");
            let (mut deque, mut model) = (SortedDeque::default(), BTreeMap::new());
            for step in 0..6000 {
                let key = 2 * step + random() % spread;
                assert_eq!(deque.get(key), model.get(&key));
                if model.insert(key, key).is_none() {
                    deque.insert(key, key);
                }
                if step % 3 == 0 {
                    assert_eq!(deque.pop_first(), model.pop_first());
                }
                let old_key = random() % (key + 2);
                assert_eq!(deque.get_mut(old_key), model.get_mut(&old_key));
                let next_key = deque.iter_mut_from(old_key).next().map(|(key, _)| key);
                assert_eq!(next_key, model.range(old_key..).next().map(|(key, _)| *key));
            }
            assert!(deque.iter().copied().eq(model.clone()));
            assert_eq!((deque.len(), deque.last_key()), (model.len(), model.into_keys().last()));
            assert!(deque.chunks.len() <= deque.len() / (CHUNK_LEN / 2) + 2);
        }
    }
}
