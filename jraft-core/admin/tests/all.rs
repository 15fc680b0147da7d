//! Runs the `jraft-admin` binary against nodes that use TCP and file storage. Its exit code is 0 on
//! success, 1 for a rejection or an unhealthy group, 2 for invalid arguments, and 3 if the outcome
//! (for `why`, the cause) is unknown.
//!
//! The nodes run in a [`World`], whose clock stops while their thread is stalled. A slow machine
//! therefore causes no elections, and leadership moves only when a test causes it.
//!
//! [`World`]: jraft_tests::world::World
#![allow(clippy::unwrap_used, reason = "a failed unwrap is a failed test")]

mod addresses;
mod all_groups;
#[cfg(all(feature = "object-store", feature = "sqlite"))]
mod archive;
mod one_group;
#[cfg(feature = "sqlite")]
mod secret;
#[cfg(feature = "sqlite")]
mod sql;
mod tls;

use std::process::Command;

fn admin_command() -> Command {
    Command::new(env!("CARGO_BIN_EXE_jraft-admin"))
}
