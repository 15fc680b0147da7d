//! Protobuf messages for RPCs and files, generated from and documented in `proto/`.
//!
//! `tests/generated.rs` fails if this code is out of date, and prints the command to regenerate it.

#[rustfmt::skip]
// Generated code is exempt from the workspace lints.
#[allow(missing_docs, unreachable_pub, unused_qualifications, clippy::all, clippy::use_self)]
mod jraft;

pub use jraft::*;
