//! A shard: one Raft group, which keeps a range of hash slots in the database.

pub mod api;
mod layout;
mod pattern;
mod replica;
#[cfg(test)]
mod tests;
mod transaction;
mod view;
mod write;

pub use self::layout::HASH_BITS;
pub use self::replica::Shard;
