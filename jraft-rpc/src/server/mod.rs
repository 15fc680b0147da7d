//! The side that is connected to: an open port, its connections, their requests (`BoltRpcServer`).

mod access;
mod response;
mod connection;
mod context;
mod dispatch;
mod listener;
mod metrics;
mod order;
mod slots;
mod progress;
mod serve;
mod limits;
mod in_flight;

pub(crate) use context::Context;
pub(crate) use listener::{Listener, listen_error};
pub(crate) use metrics::PortMetrics;
pub(crate) use limits::PortLimits;
