//! Group-level tests: real nodes through the public API, and simulator scripts.
//!
//! They share one test binary to save link time.
#![allow(clippy::unwrap_used, reason = "a failed unwrap is a failed test")]

mod access;
mod cluster;
mod counter_old_data;
mod counter_options;
// The example's simulator test runs here. If `jraft-example` depended on the simulator, all
// examples would be built with its hooks.
#[allow(dead_code, reason = "only the state of the example is tested")]
#[path = "../../jraft-example/examples/locks.rs"]
mod locks;
mod members;
mod scripts;
mod status_port;
mod tls;
