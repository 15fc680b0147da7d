//! Monitoring: Prometheus metrics, health probes and the status page, built mainly from
//! the nodes' reports and metrics.

#[cfg(feature = "prometheus-client")]
mod collector;
mod family;
#[cfg(feature = "http")]
mod http;
mod metrics;
mod process;
mod prometheus;
mod traffic;

#[cfg(feature = "http")]
pub use http::StatusPort;
