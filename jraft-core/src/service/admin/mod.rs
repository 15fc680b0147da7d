//! The admin RPCs that SOFAJRaft does not have: node reports, flight recorder data and clocks.
//!
//! They are sent as user requests, which every transport supports. Requests and responses are
//! MessagePack with named fields, so later versions can add fields. The state hash check uses the
//! same encoding.

pub(crate) mod codec;
pub(crate) mod processors;
