//! Runs an application of `jraft-core` as a sharded cluster.
//!
//! One Raft group is limited by one machine. A cluster divides its keys among many groups, the
//! *shards*, and keeps three or five replicas of each on its *machines*. This crate places and
//! moves the replicas, routes calls, and backs up and recovers the cluster. One more group, the
//! [`placement`], records which machines store which shards.
//!
//! Implement [`Sharded`], start each machine with [`Cluster::builder`], and call the shards through
//! a [`ClusterClient`]. [`admin::Admin`] has the operations of `jraft-admin cluster`. The jraft
//! book explains the details, in `docs/develop/sharding.md` of the repository.
//!
//! ```no_run
//! use std::collections::BTreeMap;
//!
//! use jraft_cluster::{BoxError, Cluster, InMemory, Replica, Sharded};
//! use jraft_core::App;
//!
//! #[derive(Default, serde::Serialize, serde::Deserialize)]
//! struct Votes(BTreeMap<String, u64>);
//!
//! impl App for Votes {
//!     type Command = String;
//!     type Reply = ();
//!
//!     fn apply(&mut self, name: String) {
//!         *self.0.entry(name).or_default() += 1;
//!     }
//! }
//!
//! impl jraft_core::client::Api for Votes {
//!     type Command = String;
//!     type Reply = ();
//!     type Query = String;
//!     type Answer = u64;
//! }
//!
//! impl Sharded for Votes {
//!     type State = InMemory; // or `InDatabase`, for a `StoredApp`
//!     type Api = Self;
//!
//!     async fn query(replica: Replica<Self>, name: String) -> Result<u64, BoxError> {
//!         Ok(replica.read_local(move |votes| votes.0.get(&name).copied().unwrap_or(0)).await?)
//!     }
//! }
//!
//! #[tokio::main]
//! async fn main() -> Result<(), Box<dyn std::error::Error>> {
//!     let builder = Cluster::builder("votes", "127.0.0.1:8081").data_dir("data/dev");
//!     let cluster = builder.create_for_development(4).start::<Votes>().await?;
//!     cluster.shard_for("tea").propose("tea".into()).await?;
//!     assert!(cluster.shard_for("tea").query("tea".into()).await? >= 1);
//!     Ok(cluster.shutdown().await?)
//! }
//! ```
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
