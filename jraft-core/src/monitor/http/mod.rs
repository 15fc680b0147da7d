//! The status port: a read-only HTTP server for the status page, metrics and health probes.

mod group_page;
mod groups;
mod health;
mod overview_page;
mod page;
mod port;
mod routes;

pub use port::StatusPort;
