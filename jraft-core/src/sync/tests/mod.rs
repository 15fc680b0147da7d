//! Support for all shuttle tests, and the shuttle tests of `WorkQueue`.

pub(crate) mod support;
mod threads;
