//! Whole groups of nodes: complete ones with files and the bolt transport, through the public API,
//! and simulated ones in scripts.
//!
//! They are one program, so that it is linked once.
#![allow(clippy::unwrap_used, reason = "a failed unwrap is a failed test")]

mod access;
mod cluster;
mod counter_old_data;
mod counter_options;
// Its test in the simulator runs here. `jraft-example` does not depend on the simulator, or all examples would have its hooks.
#[allow(dead_code, reason = "only the state of the example is tested")]
#[path = "../../jraft-example/examples/locks.rs"]
mod locks;
mod members;
mod scripts;
mod status_port;
mod tls;
