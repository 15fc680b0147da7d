//! The duties of a leader.
//!
//! `lead` begins and ends a leadership, `apply` takes tasks, `answers` takes what peers answer, `install` sends snapshots, `resign`
//! decides whether this node should still lead, `hand_over` gives leadership away on purpose, `successor` finds out to whom. `members`
//! changes who belongs to the group, `replaced_members` leaves those out that lost their data. `reads` answers reads without an entry in the
//! log, `lease` without a question to the other members.

mod answers;
mod apply;
mod commit_broadcast;
mod hand_over;
mod install;
mod lead;
mod lease;
mod members;
mod reads;
mod replaced_members;
mod resign;
mod successor;
