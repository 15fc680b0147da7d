//! Helpers that the tests of several crates share. Each of them panics if it fails.
#![allow(clippy::unwrap_used, reason = "a failed unwrap is a failed test")]
#![allow(clippy::missing_errors_doc, clippy::missing_panics_doc, reason = "only tests call this")]
#![allow(clippy::disallowed_methods, reason = "this crate provides the clocks of the tests")]

#[cfg(feature = "certificates")]
pub mod certificates;
pub mod files;
pub mod http2;
// The source belongs to `jraft-sim`, which is published and therefore cannot depend on this crate.
// `jraft-sim` also runs its tests.
#[cfg(all(feature = "linearizability", not(test)))]
#[path = "../../../jraft-core/sim/src/checks/linear/mod.rs"]
pub mod linearizability;
pub mod logs;
mod paced_clock;
pub mod polling;
pub mod ports;
pub mod process;
pub mod recordings;
pub mod snapshot_contract;
mod tokio_env;
pub mod transport;

pub use paced_clock::pace_clock;
pub use tokio_env::tokio_env;
