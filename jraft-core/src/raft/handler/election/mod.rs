//! TODO

pub(crate) mod become_leader;
pub(crate) mod campaign;
pub(crate) mod early;
pub(crate) mod step_down;
pub(crate) mod successor;
pub(crate) mod transfer;
pub(crate) mod vote;
