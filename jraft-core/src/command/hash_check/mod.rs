//! Finds members whose states have diverged, and decides which of them are repaired.
//!
//! In a *hash check*, the leader appends an entry at which each member hashes its state
//! ([`hashing`]), and collects the hashes ([`checker`]). A *quick* check only hashes. A
//! *thorough* one also verifies the state: it reads the indexes of a database, and confirms that
//! the digest of an `App` survives a snapshot. Only a thorough check leads to a report or a repair
//! ([`verdict`]).
//!
//! The leader starts checks periodically ([`schedule`]). In between, it compares the members'
//! running sums of their entries and replies ([`sums`], [`recent`]). A different reply starts a
//! check at once. `jraft_consensus::recovery::diverged_state` describes the repair itself.
//!
//! `docs/tasks/divergence.md` has the rules for users. SOFAJRaft has no equivalent.

pub(crate) mod checker;
pub(super) mod hashing;
pub(crate) mod local_hashes;
pub(crate) mod processor;
pub(super) mod recent;
pub(crate) mod result;
pub(super) mod schedule;
pub(super) mod sums;
mod verdict;

/// The protocol version from which states are hashed by their digest, checks can be quick, and the
/// library state has the sum of the entries.
pub(super) const DIGESTS_SINCE: u32 = 3;
