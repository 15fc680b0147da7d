//! Concurrency tests of a node.

#[cfg(not(feature = "shuttle"))]
mod lock;
#[cfg(feature = "shuttle")]
mod threads;
