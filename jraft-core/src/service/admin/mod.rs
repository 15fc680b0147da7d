//! The admin RPCs that SOFAJRaft does not have. They return the reports of a port's nodes, and the
//! records of a node's flight recorder.
//!
//! They are sent like application requests (`UserRequest`), which every transport supports.
//! Requests and responses are MessagePack with named fields, so later versions can add fields. The
//! RPC that compares the members' state hashes uses the same encoding.
//!
//! The module `balance` decides which leaderships to transfer, for the admin client and the
//! runtime.

pub(crate) mod balance;
pub(crate) mod codec;
pub(crate) mod records;
pub(crate) mod reports;
