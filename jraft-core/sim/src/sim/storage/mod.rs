//! TODO

pub mod log;
pub mod snapshots;
