//! The state hash check, which detects a nondeterministic state machine.
//!
//! The leader appends an internal entry that requests a hash. Each member hashes its state when it
//! applies that entry, so all hashes refer to the same index. The leader then collects and compares
//! the hashes, and reports any divergence to all members.

pub(crate) mod checker;
pub(crate) mod local_hashes;
pub(crate) mod processor;
