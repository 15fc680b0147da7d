//! Tests of whole Raft groups, which run real nodes through the public API.
//!
//! All of them share one test binary to save link time.
#![allow(clippy::unwrap_used, reason = "a failed unwrap is a failed test")]

mod access;
mod book;
mod cluster;
mod counter_options;
mod exposure;
// The simulator test of the `locks` example is compiled here. If `jraft-example` itself depended on
// the simulator, all examples would be built with the simulator's hooks enabled.
mod grpc;
#[allow(dead_code, reason = "the test uses only the example's state machine")]
#[path = "../../jraft-example/examples/locks.rs"]
mod locks;
mod members;
mod one_name;
mod paused_timers;
mod releases;
mod roles;
mod sharded_apps;
mod sharded_errors;
mod status_port;
mod tls;
mod wire;
