//! Protobuf messages for RPCs and files, generated from and documented in `proto/`.
//!
//! `tests/generated.rs` fails if this code is out of date, and prints the command to regenerate it.

#[rustfmt::skip]
#[allow(missing_docs, unreachable_pub, unused_qualifications, reason = "generated code")]
#[allow(clippy::all, clippy::use_self, reason = "generated code")]
mod jraft;

pub use jraft::*;
