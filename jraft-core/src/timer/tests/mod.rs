//! Timer tests on a manual clock.
//!
//! SOFAJRaft's tests of `runOnceNow` and of the pending-timeout limit have no counterpart, since
//! nodes need neither feature. Stopping a timer from a job is allowed here. It fails in SOFAJRaft,
//! where the timer thread would join itself.

mod driver;
mod repeated;
mod support;
#[cfg(feature = "shuttle")]
mod threads;
mod wheel;
