//! The RPC server (SOFAJRaft's `BoltRpcServer`).
//!
//! `listener` accepts and admits connections, `serve` runs each of them, and `dispatch` routes
//! their requests. `guests`, `memory` and `turns` keep one client from starving the others.

mod access;
mod connection;
mod context;
mod dispatch;
#[cfg(feature = "grpc")]
mod grpc;
mod guests;
mod in_flight;
mod limits;
mod listener;
mod memory;
mod metrics;
mod order;
mod progress;
mod reader;
mod response;
mod serve;
mod slots;
mod turns;

pub(crate) use context::Context;
pub(crate) use limits::PortLimits;
pub(crate) use listener::{Listener, listen_error};
pub(crate) use metrics::PortMetrics;
