//! What only a `StoredApp` does with its commands.

pub(super) mod entry;
mod evaluate;
mod replay;
mod round_keys;
