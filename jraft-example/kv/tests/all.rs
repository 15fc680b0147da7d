//! Tests that run real `jraft-kv` processes. `JRAFT_KV_BIN` selects a release build of the program.
#![expect(clippy::unwrap_used, reason = "a helper fails its test by panicking")]

mod backup;
mod commands;
mod demo;
mod faults;
mod limits;
#[cfg(target_os = "linux")]
mod linearizability;
mod scaling;
mod scripts;
mod security;
mod support;
mod transactions;
