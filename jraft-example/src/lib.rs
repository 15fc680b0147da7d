//! A replicated counter service: state machine, server, client and a local demo cluster.
//!
//! To learn `jraft_core`, start with the single-file programs in `examples`. To write a service,
//! copy from these modules:
//!
//! - [`counter`]: the state machine, its API for remote clients, and a custom request.
//! - `ledger`, with the feature `on-disk`: the same counter in a database, for many
//!   groups in one database.
//! - [`server`]: the server process, with graceful shutdown. It uses [`settings`] for its options
//!   and [`logging`] for its log.
//! - [`client`]: a command-line program on top of `jraft_core::client`.
//!
//! The demo (`cargo run`) uses [`cluster`] and [`load`] to kill servers under load and
//! verify that no write is lost. You can copy them to test your own service. Benchmarks are in
//! `tests/bench`.
#![forbid(unsafe_code)]

pub mod client;
pub mod cluster;
pub mod counter;
pub mod features;
#[cfg(feature = "on-disk")]
pub mod ledger;
pub mod load;
pub mod logging;
mod platform;
pub mod protocol;
pub mod real_time;
pub mod server;
pub mod settings;

/// Compiles the samples of the repository's README as doctests.
#[cfg(doctest)]
#[doc = include_str!("../../README.md")]
pub struct Readme;

/// Compiles the complete programs of the book as doctests.
#[cfg(all(doctest, feature = "sqlite"))]
#[doc = include_str!("../../docs/develop/README.md")]
pub struct Programs;
