//! The status port: a read-only HTTP server for the status page, metrics and health probes.

mod group;
mod groups_page;
mod health;
mod page;
mod port;
mod routes;

pub use port::StatusPort;
