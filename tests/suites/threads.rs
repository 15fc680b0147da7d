//! Runs the concurrency tests of `jraft-core` under `shuttle`, which explores thread interleavings.
//!
//! The `shuttle` feature replaces real threads with simulated ones, so these tests need a separate
//! Cargo build.
#![allow(clippy::unwrap_used, reason = "a failed unwrap is a failed test")]

use jraft_tests::programs::cargo;

/// The minimum number of tests that must run. A lower count means that the name filter `threads::`
/// no longer matches them all.
const MIN_TESTS: usize = 16;

/// Parses the count from `test result: ok. 12 passed; ..`.
fn passed_count(out: &str) -> Option<usize> {
    let result = out.split("test result: ok. ").nth(1)?;
    result.split(" passed").next()?.parse().ok()
}

#[test]
#[ignore = "rebuilds jraft-core and takes minutes"]
fn core_concurrency_tests_pass_under_shuttle() {
    let package = ["-p", "jraft-core", "--features", "shuttle", "--lib"];
    let output = cargo(&[&["test"], &package[..], &["threads::"]].concat());
    let (out, err) =
        (String::from_utf8_lossy(&output.stdout), String::from_utf8_lossy(&output.stderr));
    assert!(output.status.success(), "{out}\n{err}");
    let passed = passed_count(&out).unwrap_or_default();
    assert!(passed >= MIN_TESTS, "only {passed} tests ran:\n{out}\n{err}");
}

#[test]
fn parses_count_of_passed_tests() {
    assert_eq!(passed_count("x\ntest result: ok. 12 passed; 0 failed"), Some(12));
    assert_eq!(passed_count("test result: ok. 0 passed; 0 failed"), Some(0));
    assert_eq!(passed_count("test result: FAILED. 12 passed; 1 failed"), None);
}
