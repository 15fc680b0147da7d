//! The public API of a node (SOFAJRaft's `Node` interface), and the entry point for its RPCs.
//!
//! Calls run on the caller's thread, and never modify the Raft state themselves. Some calls only
//! read the Raft state or the status that the event loop publishes. The others queue work for the
//! event loop and wait for the result.

pub(crate) mod cli;
mod election_timeout;
pub(crate) mod handle;
pub(crate) mod join;
pub(crate) mod manager;
pub(crate) mod members;
pub(crate) mod proposal;
pub(crate) mod reads;
pub(crate) mod report;
pub(crate) mod transfer;
pub(crate) mod user_log;
