//! TODO

pub(crate) mod granted_lease;
pub(crate) mod pending_reads;
