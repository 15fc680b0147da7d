//! Deterministic randomness: sequential streams ([`SimRng`]), and values derived from a key that
//! identifies one decision ([`KeyedRng`]). Both keep unrelated decisions independent, so that
//! removing one event from a plan (the fault schedule of a run) does not change the other events.
//!
//! The name of a stream is hashed into its seed. Renaming a stream, or reordering its draws,
//! changes the runs that existing seeds and the saved plans in `tests/sim/corpus` produce.

use jraft_core::env::{Rng, SeededRng};

/// A deterministic random number generator. The same seed yields the same sequence.
pub struct SimRng(Box<dyn FnMut() -> u64 + Send>);

impl SimRng {
    /// Creates the stream named `purpose` for `seed`. Streams with different names are independent.
    pub fn new(seed: u64, purpose: &str) -> Self {
        Self(SeededRng::new(seed).stream(purpose))
    }

    /// Returns a number in `0..end`, or 0 if `end` is 0.
    pub fn below(&mut self, end: u64) -> u64 {
        (self.0)() % end.max(1)
    }

    /// Returns an index in `0..length`, or 0 if `length` is 0.
    pub fn index(&mut self, length: usize) -> usize {
        self.below(length as u64) as usize
    }

    /// Returns `true` with a probability of `per_mille` / 1000.
    pub fn chance(&mut self, per_mille: u64) -> bool {
        self.below(1000) < per_mille
    }

    /// Returns a random element of `items`.
    ///
    /// # Panics
    /// Panics if `items` is empty.
    pub fn choose<T: Copy>(&mut self, items: &[T]) -> T {
        items[self.index(items.len())]
    }

    /// Returns a number in `from..=to`, or `from` if the range is empty.
    ///
    /// # Panics
    /// Panics on overflow in a debug build if the range is `0..=u64::MAX`.
    pub fn within(&mut self, from: u64, to: u64) -> u64 {
        from + self.below(to.saturating_sub(from) + 1)
    }
}

/// A random value that is a pure function of a seed and a sequence of key parts.
#[derive(Clone, Copy, Debug)]
pub struct KeyedRng(u64);

impl KeyedRng {
    /// Derives a value from `seed` and `purpose`, an arbitrary number that distinguishes this use
    /// of the seed from others.
    pub const fn new(seed: u64, purpose: u64) -> Self {
        Self(mix(seed ^ purpose.wrapping_mul(0x9e37_79b9_7f4a_7c15)))
    }

    /// Returns the value with `part` appended to the key.
    pub const fn with(self, part: u64) -> Self {
        Self(mix(self.0 ^ part.wrapping_mul(0xd6e8_feb8_6659_fd93)))
    }

    /// Returns the raw value.
    pub const fn number(self) -> u64 {
        self.0
    }

    /// Returns `true` with a probability of `per_mille` / 1000.
    pub const fn chance(self, per_mille: u64) -> bool {
        self.0 % 1000 < per_mille
    }

    /// Returns a number in `from..=to`.
    pub const fn within(self, from: u64, to: u64) -> u64 {
        from + self.0 % (to.saturating_sub(from) + 1)
    }
}

/// The SplitMix64 finalizer.
const fn mix(value: u64) -> u64 {
    let value = (value ^ (value >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
    let value = (value ^ (value >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
    value ^ (value >> 31)
}

/// A rolling hash of the events of a run. Two runs of one seed must have the same digest.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Digest(pub u64);

impl Digest {
    /// Adds `part` to the hash.
    pub const fn add(&mut self, part: u64) {
        self.0 = mix(self.0.rotate_left(5) ^ part);
    }
}
