//! The integration tests of this crate. They form one binary, which links faster than many and runs
//! all tests concurrently.
#![allow(clippy::unwrap_used, reason = "a failed unwrap is a failed test")]

mod calls;
mod client;
mod codec;
mod connections;
mod dns;
#[cfg(feature = "grpc")]
mod grpc;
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
mod vectors;
