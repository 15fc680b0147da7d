//! All tests that use this package from outside, in one program: it is built once, and tests that wait, wait together.
#![allow(clippy::unwrap_used, reason = "a failed unwrap is a failed test")]

mod client;
mod cluster;
mod deploy;
mod examples;
mod programs;
mod support;
