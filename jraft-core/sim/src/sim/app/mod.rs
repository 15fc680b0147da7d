//! TODO

pub mod checker;
pub(crate) mod interceptor;
pub(crate) mod order;
pub mod sessions;
pub mod stats;
