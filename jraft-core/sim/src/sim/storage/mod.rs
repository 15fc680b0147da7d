//! Runs the production log and snapshot storage on a simulated disk, and records its operations for
//! the invariant checks.

pub mod database;
pub(crate) mod file;
pub mod log;
pub mod snapshots;
