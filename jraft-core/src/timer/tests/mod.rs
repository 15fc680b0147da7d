//! Timer tests on a manual clock.
//!
//! SOFAJRaft's tests of `runOnceNow` and of the limit on pending timeouts are omitted, since nodes
//! need neither feature. Unlike in SOFAJRaft, a timer's callback may stop the timer; SOFAJRaft's
//! timer thread would wait for its own exit.

mod driver;
mod repeated;
pub(crate) mod support;
#[cfg(feature = "shuttle")]
mod threads;
mod wheel;
