//! Runs an application of `jraft-core` as a sharded cluster.
//!
#![doc = include_str!("guide.md")]
#![warn(missing_debug_implementations)]

pub mod admin;
mod app;
#[cfg(feature = "cli")]
pub mod cli;
mod client;
mod directory;
mod error;
mod files;
mod links;
mod machine;
pub mod placement;
mod protocol;
mod sync;

pub use crate::admin::status::describe_metrics;
pub use crate::app::{BoxError, InDatabase, InMemory, Leader, Replica, ShardState, Sharded};
pub use crate::client::{ClusterClient, Shard, Topology};
pub use crate::error::{Error, ErrorDetails, Result};
pub use crate::machine::{Cluster, ClusterBuilder};
