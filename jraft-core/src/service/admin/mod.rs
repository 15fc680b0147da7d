//! TODO

pub(crate) mod records;
pub(crate) mod rpc;
pub(crate) mod status;
