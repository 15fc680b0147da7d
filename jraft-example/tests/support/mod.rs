//! Shared test helpers.

pub(crate) mod fake;
#[cfg(target_os = "linux")]
pub(crate) mod processes;
