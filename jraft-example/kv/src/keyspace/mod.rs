//! The keys of a shard in its database, and the commands on them.

mod batch;
mod hash;
mod layout;
mod pattern;
mod read;
mod reservation;
mod state;
#[cfg(test)]
mod tests;
mod write;

pub(crate) use self::batch::ReplyDigest;
pub(crate) use self::layout::{HASH_BITS, Header};
pub(crate) use self::state::{Failure, Keyspace, Result};
