//! In-memory log and snapshot storage, and an in-process network.
//!
//! These implementations use no files or sockets and are intended for tests. Their contents are
//! lost when they are dropped.

mod log;
mod network;
mod snapshot;

pub use log::MemoryLogEngine;
pub use network::Network;
pub use snapshot::MemorySnapshotStorage;
