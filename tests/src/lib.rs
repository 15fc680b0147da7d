//! Helpers of the suites: an in-process cluster, raw connections to its nodes, and the programs of
//! the workspace.
#![allow(clippy::unwrap_used, reason = "a failed unwrap is a failed test")]
#![allow(clippy::missing_errors_doc, clippy::missing_panics_doc, reason = "only tests call this")]

pub mod cluster;
pub mod mutants;
pub mod programs;
pub mod sources;
pub mod wire;
pub mod world;

use std::io::Write;
use std::time::Duration;

/// Returns a test setting from the environment.
#[expect(
    clippy::disallowed_methods,
    reason = "tests, unlike nodes, are configured by the environment"
)]
pub fn env_setting(name: &str) -> Option<String> {
    std::env::var(name).ok()
}

/// Prints `text` even if the test passes. The harness shows `println!` output only for failed
/// tests.
pub fn print_uncaptured(text: &str) {
    let mut out = std::io::stderr().lock();
    let result = writeln!(out, "{text}");
    result.expect("standard error must be writable");
}

/// Sleeps in real time. Tests of in-process nodes use the clock of their [`world::World`] instead.
#[expect(clippy::disallowed_methods, reason = "tests with sockets and processes use real time")]
pub fn wait(time: Duration) {
    std::thread::sleep(time);
}

/// Waits until `condition` returns true. Panics with `description` after `timeout`.
pub fn until(description: &str, timeout: Duration, mut condition: impl FnMut() -> bool) {
    until_some(description, timeout, || condition().then_some(()));
}

/// Waits until `find` returns a value, and returns that value. Panics with `description` after
/// `timeout`, which excludes the time spent in `find`.
///
/// Prefer this to [`until`] followed by a lookup. That lookup could fail, for example because the
/// leader that was just found has stepped down.
pub fn until_some<T>(description: &str, timeout: Duration, find: impl FnMut() -> Option<T>) -> T {
    poll_every(Duration::from_millis(20), description, timeout, find)
}

/// Like [`until_some`], but waits for `step` between the calls of `find`.
pub fn poll_every<T>(
    step: Duration,
    description: &str,
    timeout: Duration,
    mut find: impl FnMut() -> Option<T>,
) -> T {
    let mut waited = Duration::ZERO;
    loop {
        if let Some(found) = find() {
            return found;
        }
        assert!(waited < timeout, "timed out after {timeout:?} waiting until {description}");
        wait(step);
        waited += step;
    }
}
