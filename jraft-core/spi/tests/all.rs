//! The crate's integration tests, in one binary so that they link once and run concurrently.
#![allow(clippy::unwrap_used, reason = "a failed unwrap is a failed test")]

mod addresses;
mod entries;
mod options;
mod values;
mod vectors;
