//! TODO

pub(crate) mod admin_error;
pub(crate) mod cli;
pub(crate) mod handle;
pub(crate) mod manager;
pub(crate) mod members;
pub(crate) mod proposal;
pub(crate) mod reads;
pub(crate) mod report;
pub(crate) mod transfer;
pub(crate) mod user_log;
