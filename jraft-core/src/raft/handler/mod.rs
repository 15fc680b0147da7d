//! The duties of a leader.
//!
//! `lead` begins and ends a leadership, `apply` takes tasks, `answers` takes what peers answer, `install` sends snapshots, `resign`
//! decides whether this node should still lead, `hand_over` gives leadership away on purpose, `successor` finds out to whom. `members`
//! changes who belongs to the group, `replaced_members` leaves those out that lost their data. `reads` answers reads without an entry in the
//! log, `lease` without a question to the other members.

pub(crate) mod dispatch;
pub(crate) mod election;
pub(crate) mod health;
#[cfg(feature = "sim")]
pub(crate) mod inspect;
pub(crate) mod membership;
pub(crate) mod read;
pub(crate) mod replication;
pub(crate) mod role;
pub(crate) mod snapshot;
