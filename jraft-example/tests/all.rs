//! All integration tests of this crate, in one binary so that they link once and run concurrently.
#![allow(clippy::unwrap_used, reason = "a failed unwrap is a failed test")]

mod cluster;
mod deploy;
mod examples;
mod programs;
mod support;
