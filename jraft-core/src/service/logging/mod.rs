//! TODO

pub(crate) mod default_logger;
pub(crate) mod logger;
#[cfg(feature = "tracing")]
pub(crate) mod tracing;
