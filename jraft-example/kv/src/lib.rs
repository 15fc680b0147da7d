//! A store for locks and sessions that speaks the Redis protocol. The README of this package
//! describes it for users. This library exists for the binary, its tests and its fuzz target.
//!
//! A command passes through these modules:
//!
//! 1. [`frontend`] reads it from a connection, with [`resp`] and [`command`].
//! 2. [`router`] batches it with the commands of other connections, and sends it to its shard.
//! 3. [`shard`] executes it on the leader's [`keyspace`]. Each replica stores the resulting rows,
//!    once a quorum has persisted them.
//!
//! A [`script`] first runs on one replica, and only the commands that it has called take step 3.
//!
//! [`jraft_cluster`] decides which machines store which shards, and [`cli`] assembles the program.

pub mod api;
pub mod cli;
pub mod command;
pub mod frontend;
pub mod keyspace;
pub mod limits;
mod memory;
pub mod resp;
pub mod router;
pub mod script;
pub mod shard;

use std::io::Write;
use std::time::SystemTime;

/// A result whose error is a message for the operator.
pub type Result<T> = std::result::Result<T, Box<dyn std::error::Error + Send + Sync>>;

/// Returns the wall clock in Unix milliseconds.
fn unix_ms() -> i64 {
    SystemTime::UNIX_EPOCH.elapsed().map_or(0, |time| time.as_millis() as i64)
}

/// Prints a line. Errors are ignored, because a closed pipe must not stop a server.
fn say(line: impl std::fmt::Display) {
    drop(writeln!(std::io::stdout(), "{line}"));
}
