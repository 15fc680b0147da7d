//! The result of parsing a request.

use bytes::Bytes;

use crate::resp::{Protocol, Reply};
use crate::shard::api::{Read, Write};

/// A valid command, classified by who executes it.
#[derive(Debug, PartialEq)]
pub enum Command {
    /// Reads keys of one hash slot.
    Read(u16, Read),
    /// Writes keys of one hash slot.
    Write(u16, Write),
    /// Involves all shards or all machines.
    Global(Global),
    /// Reads or changes the state of the connection.
    Session(Session),
    /// Has a fixed reply.
    Constant(Reply),
}

/// A command that involves all shards or all machines.
#[derive(Debug, PartialEq, Eq)]
#[expect(missing_docs, reason = "the variants are named after their commands")]
pub enum Global {
    Scan { cursor: u64, count: u64, pattern: Option<Bytes> },
    Keys(Bytes),
    DbSize,
    FlushAll,
    Info(Vec<Bytes>),
    ClusterInfo,
    ClusterMyId,
    ClusterNodes,
    ClusterShards,
    ClusterSlots,
}

/// A command that reads or changes the state of the connection.
#[derive(Debug, PartialEq, Eq)]
#[expect(missing_docs, reason = "the variants are named after their commands")]
pub enum Session {
    Auth(Credentials),
    Hello { protocol: Option<Protocol>, credentials: Option<Credentials>, name: Option<Bytes> },
    ClientId,
    ClientGetName,
    ClientSetName(Bytes),
    Quit,
}

/// A user name, unless it was omitted, and a password.
pub type Credentials = (Option<Bytes>, Bytes);
