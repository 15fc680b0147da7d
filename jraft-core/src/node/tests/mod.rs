//! Tests of a node that need its internals.

#[cfg(not(feature = "shuttle"))]
mod driver;
#[cfg(not(feature = "shuttle"))]
mod lock;
#[cfg(feature = "shuttle")]
mod threads;
