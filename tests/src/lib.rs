//! Helpers of the suites: an in-process cluster, raw connections to its nodes, and the programs of
//! the workspace.
#![allow(clippy::unwrap_used, reason = "a failed unwrap is a failed test")]
#![allow(clippy::missing_errors_doc, clippy::missing_panics_doc, reason = "only tests call this")]

pub mod apps;
pub mod cluster;
pub mod dns;
pub mod mutants;
pub mod programs;
pub mod sources;
pub mod tls;
pub mod wire;
pub mod world;

use std::io::Write;

pub use jraft_test_support::polling::{poll_every, until, until_some, wait};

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
