//! All integration tests of this crate, in one binary so that they link once and run concurrently.
#![allow(clippy::unwrap_used, reason = "a failed unwrap is a failed test")]

#[cfg(feature = "sqlite")]
#[path = "../examples/bank.rs"]
#[allow(dead_code, reason = "only the unit test of the example runs here")]
mod bank;
mod cluster;
mod deploy;
mod examples;
mod output;
mod programs;
mod support;
