//! The parts of a node's state, and what decisions are made of. No part knows the whole state: read and test each one alone.
//!
//! `effect` is the closed list of what a node may want done, `why` the list of its reasons. `log` is what is known of the log without
//! its disk, `leader` what exists only while a node leads.

pub(crate) mod effect;
pub(crate) mod election;
pub(crate) mod event;
pub(crate) mod health;
pub(crate) mod ids;
pub(crate) mod leadership;
pub(crate) mod log;
pub(crate) mod log_event;
pub(crate) mod membership;
pub(crate) mod node_state;
pub(crate) mod read;
pub(crate) mod reason;
pub(crate) mod replication;
pub(crate) mod setup;
pub(crate) mod snapshot;
