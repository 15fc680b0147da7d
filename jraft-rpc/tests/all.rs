//! All tests that use this package from outside, in one program: it is built once, and tests that wait, wait together.
#![allow(clippy::unwrap_used, reason = "a failed unwrap is a failed test")]

mod calls;
mod client;
mod codec;
mod heartbeat_fields;
mod limits;
mod listen;
mod liveness;
mod malformed_input;
mod messages;
mod slots;
mod snapshots;
mod stats;
mod support;
#[cfg(feature = "tls")]
mod tls;
mod two_connections;
mod vectors;
