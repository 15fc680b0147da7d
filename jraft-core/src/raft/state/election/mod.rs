//! TODO

pub(crate) mod no_leader;
pub(crate) mod pre_vote_grant;
pub(crate) mod priority;
pub(crate) mod priority_transfer;
