//! Shared test support: an in-process cluster, raw connections to its nodes, and child processes.
#![allow(clippy::unwrap_used, reason = "a failed unwrap is a failed test")]
#![allow(clippy::missing_errors_doc, clippy::missing_panics_doc, reason = "only tests call this")]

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

/// Returns a test setting from the environment.
#[expect(
    clippy::disallowed_methods,
    reason = "tests, unlike nodes, are configured by the environment"
)]
pub fn setting(name: &str) -> Option<String> {
    std::env::var(name).ok()
}

/// Prints `text` even if the test passes. The harness shows `println!` output only for failed
/// tests.
pub fn record(text: &str) {
    let mut out = std::io::stderr().lock();
    let told = writeln!(out, "{text}");
    told.expect("standard error is open");
}

/// Sleeps in real time. Tests of in-process nodes use the clock of their [`world::World`] instead.
#[expect(clippy::disallowed_methods, reason = "tests with sockets and processes use real time")]
pub fn wait(time: Duration) {
    std::thread::sleep(time);
}

/// Waits until `done` returns true. Panics with `what` after `limit`.
pub fn until(what: &str, limit: Duration, mut done: impl FnMut() -> bool) {
    until_some(what, limit, || done().then_some(()));
}

/// Waits until `find` returns a value, and returns that value. A second lookup could fail, because
/// a leader may step down at any time.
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
