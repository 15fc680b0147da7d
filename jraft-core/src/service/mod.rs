//! The entry points of an application: `Runtime`, `RaftGroupService` and its builder.
//!
//! This is the only module that selects concrete storage and transport implementations.

pub(crate) mod admin;
#[cfg(feature = "bolt")]
pub(crate) mod app_listener;
#[cfg(feature = "wal")]
pub(crate) mod backup_dir;
mod block_on;
mod builder;
#[cfg(feature = "bolt")]
mod connection_quota;
#[cfg(feature = "wal")]
pub(crate) mod counted;
mod engine;
mod error;
mod group_service;
#[cfg(feature = "axum")]
pub(crate) mod http_error;
pub(crate) mod logging;
pub(crate) mod names;
mod plan;
mod processors;
mod runtime;
pub(crate) mod seeds;
mod storages;

#[cfg(feature = "wal")]
pub use self::runtime::database_disk::DiskSpace;
#[cfg(feature = "wal")]
pub(crate) use self::runtime::database_disk::MonitoredStore;
#[cfg(feature = "wal")]
pub use self::runtime::databases::{Location, is_transient_error};
pub use block_on::block_on;
pub use builder::RaftGroupBuilder;
pub(crate) use builder::VersionLimit;
pub use engine::SharedLogEngine;
pub use error::StartError;
pub use group_service::RaftGroupService;
#[cfg(feature = "tls")]
pub use jraft_rpc::internal::{Role, Secrets, install_tls_provider};
pub use logging::default_logger::default_logger;
#[cfg(feature = "tracing")]
pub use logging::tracing::tracing_logger;
pub use runtime::monitoring::{ClusterMonitor, ClusterOverview};
#[cfg(feature = "tls")]
pub use runtime::tls::{PlaintextPolicy, TlsFiles};
pub use runtime::{MetricsLevel, Runtime, RuntimeBuilder, UserClient};
