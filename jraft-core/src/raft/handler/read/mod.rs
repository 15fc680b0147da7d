//! TODO

pub(crate) mod leader;
pub(crate) mod leader_lease;
pub(crate) mod lease_grant;
pub(crate) mod read_index;
