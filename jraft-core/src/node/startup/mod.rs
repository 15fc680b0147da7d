//! Checks at startup that the log, the snapshot and the database belong together.

pub(crate) mod database;
pub(crate) mod initial_state;
pub(crate) mod recovery;
pub(crate) mod start_method;
