//! TODO

pub(crate) mod full_disk;
pub(crate) mod report;
