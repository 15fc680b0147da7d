//! A shard: one Raft group, whose state machine keeps a range of hash slots in the database.

pub mod api;
mod database;
mod layout;
mod machine;
mod pattern;
mod replica;
#[cfg(test)]
mod tests;
mod transaction;
mod view;
mod write;

pub use self::database::{Database, MAX_OPEN_FILES};
pub use self::layout::HASH_BITS;
pub use self::replica::{is_trusted, start};
