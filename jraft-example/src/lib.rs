//! A replicated counter as a service: its state, its server, its client, and a cluster of processes to try it with.
//!
//! To learn `jraft_core`, begin with the programs of one file in `examples`. To write a service, copy from here:
//!
//! - [`counter`]: the state, and how a member answers clients. An addition counts once, however often a client sends it.
//! - [`server`]: a node as a process. It takes its options from [`settings`], writes its log lines with [`logging`], and ends when it is told to.
//! - [`certificates`]: what command lines say of TLS.
//! - [`client`]: asks any member, and repeats a request until its outcome is known.
//!
//! The demo of `cargo run --release` uses [`cluster`] and [`load`]: they start servers, kill them under load, and check that nothing is lost.
//! Copy them, too, if you want to test your service in that way. The programs that measure the library are in `tests/bench`.
#![forbid(unsafe_code)]

pub mod certificates;
pub mod client;
pub mod cluster;
pub mod counter;
pub mod load;
pub mod logging;
pub mod real_time;
pub mod server;
pub mod settings;
