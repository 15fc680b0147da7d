//! The state of a Raft node, and the input and output types of its handlers.
//!
//! `node_state` defines the top-level struct, `NodeState`. It contains `log`, `leadership`, and one
//! part for each group of handlers: `election`, `replication`, `membership`, `read`, `snapshot` and
//! `health`. No part depends on `NodeState`, so each can be read and tested alone.
//!
//! `event` lists the inputs, and `effect` the outputs. `reason` represents the reasons for role
//! changes, rejections and failures as data, and `log_event` does the same for diagnostic log
//! messages.

pub(crate) mod checkpoints;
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
pub(crate) mod replication;
pub(crate) mod setup;
pub(crate) mod snapshot;
