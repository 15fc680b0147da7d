//! The remote client against real members, in virtual time. `tests/suites/access.rs` covers TLS.
#![cfg(all(feature = "bolt", feature = "wal", feature = "sim"))]
#![allow(clippy::disallowed_methods, reason = "the tests use tokio's virtual clock")]

mod failover;
mod fixture;
mod requests;
mod round_trips;
mod second_faults;
mod slow_queries;
