//! What tests of clients and of programs share.

pub(crate) mod fake;
#[cfg(target_os = "linux")]
pub(crate) mod processes;
