//! The public API of a node (SOFAJRaft's `Node` interface), and the entry point for its RPCs.
//!
//! Calls run on the caller's thread. They read the published status or the Raft state, or queue
//! work for the event loop and wait for its response. They never modify the Raft state themselves.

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
