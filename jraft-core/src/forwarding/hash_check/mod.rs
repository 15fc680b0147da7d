//! TODO

pub(crate) mod digests;
pub(crate) mod processor;
