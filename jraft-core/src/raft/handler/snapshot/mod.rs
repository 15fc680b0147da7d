//! TODO

pub(crate) mod compaction;
pub(crate) mod job;
pub(crate) mod send;
