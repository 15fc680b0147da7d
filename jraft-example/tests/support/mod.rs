//! Shared test helpers: a fake transport for client tests, and control of child processes.

pub(crate) mod fake;
#[cfg(target_os = "linux")]
pub(crate) mod processes;
