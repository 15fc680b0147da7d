//! Tests of the public API. They share one binary, so that they link once and run in parallel.
#![allow(clippy::unwrap_used, reason = "a failed unwrap fails the test")]

mod bolt_clients;
mod bugs;
mod clients;
mod degradations;
mod groups;
mod machines;
