//! Creates and joins a group whose members have seeds.
//!
//! [`jraft_consensus::membership::join`] explains the rules. Both procedures start with a `survey`,
//! which finds the nodes of the group. `init` then creates the group on all of them, and `join`
//! asks their leader for membership. `histories` keeps it out of another group, and `copies` out of
//! another member's place. `processors` serves the two requests.

mod copies;
mod histories;
pub(crate) mod init;
pub(super) mod join;
pub(super) mod processors;
mod survey;
