//! What a node decides. Everything in this folder is pure: the same state, event and time give the same effects.
//!
//! It has three storeys:
//!
//! - **Duties** are the files beside this one, and those in `leader` for a node that leads: `election`, `vote`, `append`. Each adds
//!   methods to the state.
//! - **The state** of a node is [`NodeState`](state::NodeState).
//! - **Parts** of the state are in `parts`. They know no `NodeState`.
//!
//! Decisions push effects (`parts/effect`), and what they promise waits for the disk (`parts/gate`, `promise`).

pub(crate) mod handler;
pub(crate) mod state;

#[cfg(test)]
mod tests;
