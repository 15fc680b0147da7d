//! The state hash check, which detects a nondeterministic state machine.
//!
//! The leader appends an internal entry that requests a hash. Each member hashes its state when it
//! applies that entry, so all hashes refer to the same index. The leader then collects and compares
//! the hashes, and reports any divergence to all members.
//!
//! The tests `hash_check_names_diverged_member` and `divergence_is_reported_until_check_passes`
//! check this, the latter across a leader change.

pub(crate) mod checker;
pub(crate) mod local_hashes;
pub(crate) mod processor;
