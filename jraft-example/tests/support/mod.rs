//! Shared test helpers: control of child processes.

#[cfg(target_os = "linux")]
pub(crate) mod processes;
