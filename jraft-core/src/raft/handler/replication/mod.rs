//! TODO

pub(crate) mod append;
pub(crate) mod commit_broadcast;
pub(crate) mod deferred;
pub(crate) mod persist;
pub(crate) mod propose;
pub(crate) mod responses;
