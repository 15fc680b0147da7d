//! Shared test helpers: control of child processes.

pub(crate) mod processes;
