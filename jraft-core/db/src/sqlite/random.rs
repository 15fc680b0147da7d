//! The numbers of SQL's `random()` and `randomblob()`.
//!
//! A replay computes them again from the seed, so both generators are part of the format of
//! recordings. The tests `format_1_is_stable` and `numbers_are_key_stream_of_chacha20` pin them.

use chacha20::ChaCha20Rng;
use chacha20::rand_core::{Rng as _, SeedableRng as _};

use super::recording::Format;

/// Who uses the numbers. Reads are not replayed, so they must not affect what a write gets.
#[derive(Clone, Copy, Debug)]
pub(super) enum Consumer {
    Writes = 0,
    Reads = 1,
}

/// The random numbers of one consumer in one call.
#[derive(Debug)]
pub(super) enum Generator {
    /// SplitMix64 from the low half of the seed, mixed again with the high half. It is predictable.
    SplitMix { seed: u128, consumer: Consumer, count: u64 },
    /// The key is the seed, followed by zeros. The number of the stream is that of the consumer.
    ChaCha(Box<ChaCha20Rng>),
}

impl Generator {
    pub(super) fn new(format: Format, seed: u128, consumer: Consumer) -> Self {
        if format == Format::V1 {
            return Self::SplitMix { seed, consumer, count: 0 };
        }
        let mut key = [0; 32];
        key[..16].copy_from_slice(&seed.to_be_bytes());
        let mut generator = ChaCha20Rng::from_seed(key);
        generator.set_stream(consumer as u64);
        Self::ChaCha(Box::new(generator))
    }

    pub(super) fn next_number(&mut self) -> u64 {
        match self {
            Self::SplitMix { seed, consumer, count } => {
                *count += 1;
                let position = match consumer {
                    Consumer::Writes => *count,
                    Consumer::Reads => count.wrapping_neg(),
                };
                let step = position.wrapping_mul(0x9e37_79b9_7f4a_7c15);
                mix(mix((*seed as u64).wrapping_add(step)) ^ (*seed >> 64) as u64)
            }
            Self::ChaCha(generator) => generator.next_u64(),
        }
    }
}

/// The finalizer of SplitMix64.
pub(super) const fn mix(mut number: u64) -> u64 {
    number = (number ^ (number >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
    number = (number ^ (number >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
    number ^ (number >> 31)
}
