//! The logging thread and the adapters from `slog` to `log` and `tracing`.

pub(crate) mod default_logger;
pub(super) mod details;
pub(crate) mod logger;
pub(super) mod repeats;
#[cfg(feature = "tracing")]
pub(crate) mod tracing;
