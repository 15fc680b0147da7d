//! Support for testing the state machine and the client code of an application.

pub mod checker;
pub(crate) mod interceptor;
pub(crate) mod on_disk;
pub(crate) mod order;
pub mod sessions;
pub mod stats;
