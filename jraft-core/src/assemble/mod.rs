//! What an application starts: `Runtime`, `RaftGroupService` and its builder. The one place that names an adapter.

mod block_on;
mod builder;
mod default_logger;
mod engine;
mod error;
mod listeners;
mod logger;
mod loop_watch;
mod net;
mod os;
mod plan;
mod processors;
mod records;
mod runtime;
mod service;
mod status;
mod storages;
mod tell;
#[cfg(feature = "tls")]
mod tls;
#[cfg(feature = "tracing")]
mod tracing;

pub use block_on::block_on;
pub use builder::RaftGroupBuilder;
pub use engine::SharedLogEngine;
pub use error::StartError;
pub(crate) use records::{clock_request, records_request};
pub use runtime::{Runtime, RuntimeBuilder, UserClient};
pub use service::RaftGroupService;
pub(crate) use status::{read_status, status_request};
pub(crate) use tell::{REPORT, ask_node, read_told};
#[cfg(feature = "tls")]
pub use tls::{PlainRule, TlsFiles};
#[cfg(feature = "tracing")]
pub use tracing::tracing_logger;
