//! The types that a client and the members of a group agree on.

use serde::Serialize;
use serde::de::DeserializeOwned;

/// The commands and queries that a group accepts from remote clients.
///
/// Implement it on any type, such as an empty struct. All four types are encoded as MessagePack
/// with field names. A member rejects a command or query with an unknown field, and a client
/// ignores unknown fields in replies and answers. Upgrade the members before their clients. A value
/// that would not arrive unchanged is an error: see `docs/develop/encoding.md`.
pub trait Api: 'static {
    /// The command type: [`App::Command`](crate::App::Command).
    type Command: Serialize + DeserializeOwned + Send + 'static;
    /// The reply to a command: [`App::Reply`](crate::App::Reply).
    type Reply: Serialize + DeserializeOwned + Send + 'static;
    /// A read-only request. Queries are linearizable, and are not written to the log.
    type Query: Serialize + DeserializeOwned + Send + 'static;
    /// The answer to a query.
    type Answer: Serialize + DeserializeOwned + Send + 'static;
}

/// A client's request, as passed to the access check of a member.
#[derive(Debug)]
pub enum Request<'a, P: Api> {
    /// Any call to the group. This is checked for every RPC before its body is read,
    /// so deny it to senders that may make no call at all.
    Connect,
    /// A command that the client proposes.
    Command(&'a P::Command),
    /// A query.
    Query(&'a P::Query),
}
