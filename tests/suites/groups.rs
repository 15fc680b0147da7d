//! Whole groups of nodes: real ones over TCP and on the disk, through the API that users have, and simulated ones in scripts.
//!
//! They are one program since the real ones wait while the simulated ones compute.
#![allow(clippy::unwrap_used, reason = "a failed unwrap is a failed test")]

mod access;
mod cluster;
// Its test in the simulator runs here. `jraft-example` does not depend on the simulator, or all examples would have its hooks.
#[allow(dead_code, reason = "only the state of the example is tested")]
#[path = "../../jraft-example/examples/locks.rs"]
mod locks;
mod members;
mod scripts;
mod status_port;
mod tls;
