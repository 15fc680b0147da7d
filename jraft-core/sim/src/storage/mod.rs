//! Runs the production log and snapshot storage on a simulated disk, and records its operations for
//! the invariant checks.

pub(crate) mod backup;
pub mod database;
pub mod log;
pub mod snapshots;
