//! The Raft protocol, as a pure state machine: the same state, event and time always produce the
//! same effects.
//!
//! `node_state` defines `NodeState`, `event` its inputs and `effect` its outputs. `dispatch` routes
//! each event to a handler, which is a method of `NodeState`. `role` handles startup, step down,
//! failure and shutdown. `reason` and `log_event` describe rejections and log messages as data.
//!
//! Each folder has the data and the handlers of one part of the protocol, and documents it:
//!
//! | module | topics |
//! | --- | --- |
//! | `log` | the entries in memory, their terms and configurations, and the limits on the log |
//! | `election` | pre-vote, campaign, bootstrap, priorities, step down, leadership transfer |
//! | `replication` | AppendEntries, commit quorum, persist-before-respond, backpressure |
//! | `membership` | joint consensus |
//! | `read` | ReadIndex and leader leases |
//! | `snapshot` | saving and installing snapshots, log compaction |
//! | `health` | failure detection, full disks, halted state machines, the log hash check |
//! | `recovery` | cluster ID, lost data, lost databases, log divergence |
//! | `peer_reports` | what members report in heartbeats: versions and the group time |
//!
//! This module uses no disk, network, clock, random number generator, lock or logger; `tests/tidy`
//! checks its imports. Only the node driver (`node/driver.rs`) modifies the state. It passes each
//! event to `NodeState::handle_event` with the current time, and executes the resulting effects in
//! order after releasing the node lock. Handlers never wait, and they never return errors.
//!
//! Invariants are checked after every step, in release builds too. A violation stops the node, but
//! not the process, and the driver discards the effects from that iteration of its loop.

pub(crate) mod dispatch;
pub(crate) mod effect;
pub(crate) mod election;
pub(crate) mod event;
pub(crate) mod health;
pub(crate) mod ids;
#[cfg(feature = "sim")]
pub(crate) mod inspect;
pub(crate) mod leadership;
pub(crate) mod log;
pub(crate) mod log_event;
pub(crate) mod membership;
pub(crate) mod node_state;
pub(crate) mod peer_reports;
pub(crate) mod read;
pub(crate) mod reason;
pub(crate) mod recovery;
pub(crate) mod replication;
pub(crate) mod role;
pub(crate) mod setup;
pub(crate) mod snapshot;
#[cfg(test)]
mod tests;
