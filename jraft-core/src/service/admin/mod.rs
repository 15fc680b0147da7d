//! The admin RPCs that SOFAJRaft does not have: node reports, flight recorder data and clocks.
//!
//! They are sent like application requests (`UserRequest`), which every transport supports.
//! Requests and responses are MessagePack with named fields, so later versions can add fields. The
//! RPC that compares the members' state hashes uses the same encoding.

pub(crate) mod codec;
pub(crate) mod processors;
