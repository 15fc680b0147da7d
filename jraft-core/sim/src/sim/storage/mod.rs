//! The real log, metadata and snapshot storage on a simulated disk, instrumented for the checks.

pub mod log;
pub mod snapshots;
