//! Timer tests on a manual clock.
//!
//! SOFAJRaft's tests of `runOnceNow` and of the pending-timeout limit have no counterpart, since
//! nodes need neither. Stopping a timer from a job fails in SOFAJRaft, which would join its own
//! thread, and is allowed here.

mod driver;
mod repeated;
mod support;
#[cfg(feature = "shuttle")]
mod threads;
mod wheel;
