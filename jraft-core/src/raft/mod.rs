//! The Raft protocol, as a pure state machine: the same state, event and time always produce the
//! same effects.
//!
//! - [`state`] defines [`NodeState`](state::node_state::NodeState) and its parts, and the events
//!   and effects.
//! - [`handler`] implements the transitions. Its module documentation describes the protocol.
//!
//! This module uses no disk, network, clock, random number generator, lock or logger; `tests/tidy`
//! checks its imports. Only the node driver (`node/driver.rs`) modifies the state. It passes each
//! event to `NodeState::handle_event` with the current time, and executes the resulting effects in
//! order after releasing the node lock. Handlers never wait, and they never return errors.
//!
//! Invariants are checked after every step, in release builds too. A violation stops the node, but
//! not the process, and the driver discards the effects from that iteration of its loop.

pub(crate) mod handler;
pub(crate) mod state;

#[cfg(test)]
mod tests;
