//! What operators look at: metrics, health, and a page. All of it shows [`NodeReport`](crate::report::NodeReport)s.

#[cfg(feature = "http")]
mod http;
mod metrics;
mod process;
mod prometheus;
mod text;
mod traffic;

#[cfg(feature = "http")]
pub use http::StatusPort;
