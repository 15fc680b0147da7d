//! Timer tests on a manual clock.
//!
//! SOFAJRaft's tests of `runOnceNow` and of the limit on pending timeouts are not ported, since
//! nodes need neither feature. Here, a timer's callback may stop the timer. That fails in
//! SOFAJRaft, where the timer thread would wait for its own exit.

mod driver;
mod repeated;
mod support;
#[cfg(feature = "shuttle")]
mod threads;
mod wheel;
