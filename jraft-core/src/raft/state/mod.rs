//! The state of a Raft node, and the types in which handlers take input and produce output.
//!
//! `node_state` is the root. It is made of `log`, `leadership`, and one part for each topic of the
//! handlers: `election`, `replication`, `membership`, `read`, `snapshot` and `health`. No part
//! depends on the root, so each can be read and tested alone.
//!
//! `event` lists the inputs, and `effect` the outputs. `reason` and `log_event` represent errors
//! and log lines as data.

pub(crate) mod effect;
pub(super) mod election;
pub(crate) mod event;
pub(crate) mod health;
pub(crate) mod ids;
pub(super) mod leadership;
pub(crate) mod log;
pub(crate) mod log_event;
pub(crate) mod membership;
pub(crate) mod node_state;
pub(super) mod read;
pub(crate) mod reason;
pub(super) mod replication;
pub(crate) mod setup;
pub(crate) mod snapshot;
