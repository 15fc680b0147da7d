//! The kit of the suites: three nodes in this process, raw connections to them, programs as processes.
#![allow(clippy::unwrap_used, reason = "a failed unwrap is a failed test")]

#[path = "../../jraft-rpc/tests/support/certificates.rs"]
pub mod certificates;
pub mod cluster;
pub mod mutants;
pub mod programs;
pub mod sources;
pub mod wire;
pub mod world;

pub use jraft_sim::{checks, sim};

use std::io::Write;
use std::time::Duration;

/// A setting of a suite, from the environment.
#[expect(clippy::disallowed_methods, reason = "suites are told how long to run; nodes are not")]
pub fn setting(name: &str) -> Option<String> {
    std::env::var(name).ok()
}

/// Writes into the log of the run, also if the test passes: what `println!` writes is shown for failed tests only.
pub fn record(text: &str) {
    let mut out = std::io::stderr().lock();
    let told = writeln!(out, "{text}");
    told.expect("standard error is open");
}

/// Waits in real time. Tests of nodes in this process wait on the clock of their [`world::World`].
#[expect(
    clippy::disallowed_methods,
    reason = "a test that uses sockets and processes lives in real time"
)]
pub fn wait(time: Duration) {
    std::thread::sleep(time);
}

/// Waits until `done`, and fails with `what` after `limit`.
pub fn until(what: &str, limit: Duration, mut done: impl FnMut() -> bool) {
    until_some(what, limit, || done().then_some(()));
}

/// Waits until there is a value, and returns it. Asking for it again could find that it has gone: a leader may step
/// down at any time.
pub fn until_some<T>(what: &str, limit: Duration, mut find: impl FnMut() -> Option<T>) -> T {
    let step = Duration::from_millis(20);
    let mut waited = Duration::ZERO;
    loop {
        if let Some(found) = find() {
            return found;
        }
        assert!(waited < limit, "not within {limit:?}: {what}");
        wait(step);
        waited += step;
    }
}
