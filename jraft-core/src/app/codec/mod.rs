//! Encodes the commands, queries, replies and state of an application as MessagePack with named
//! fields. A value is either decoded as it was encoded, or refused with an error.
//!
//! Three things could change a value silently:
//!
//! - MessagePack writes `None`, `Some(None)` and `Some(())` alike. [`marks`] tells them apart.
//! - Serde decodes an untagged enum as the first variant that fits. [`round_trip`] notices that.
//! - Serde skips unknown fields, so a member with an older binary would diverge. [`strict`] and
//!   [`ignored_fields`] refuse them, except in replies, which do not affect the state.
//!
//! A value without marks, whose type serde does not buffer, needs none of the costly checks. The
//! test `generated_values_survive_or_are_refused` checks the guarantee.

mod byte_strings;
mod command;
mod depth;
mod error;
mod ignored_fields;
mod marks;
mod outline;
mod profile;
mod reply;
mod round_trip;
mod shape;
mod state;
mod strict;
#[cfg(test)]
pub(super) mod tests;
mod writer;

pub(super) use self::command::decode_committed;
#[cfg(feature = "sim")]
pub(super) use self::command::decode_without_serialize;
pub use self::command::without_marks;
pub(crate) use self::command::{InvalidCommand, decode, encode_command_into, requirements_of};
#[cfg(test)]
pub(super) use self::depth::{MAX_DEPTH, MAX_STATE_DEPTH};
pub(super) use self::error::CodecError;
#[cfg(feature = "wal")]
pub(super) use self::reply::encode_failure;
pub(crate) use self::reply::{decode_reply, encode_reply};
pub(super) use self::state::{CapturedState, decode_state, decode_state_as, encode_state};
