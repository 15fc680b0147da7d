//! The result of parsing a request.

use bytes::Bytes;

use crate::api::{Program, Read, Scan, Script, Slots, Write};
use crate::resp::{Protocol, Reply};

/// A valid command, classified by who executes it.
#[derive(Debug, PartialEq)]
pub enum Command {
    /// Reads keys.
    Read(Slots, Read),
    /// Writes keys.
    Write(Slots, Write),
    /// Runs scripts.
    Program(Program),
    /// Changes the transaction of the connection.
    Transaction(Transaction),
    /// Takes several steps, or involves all machines.
    Global(Global),
    /// Reads or changes the state of the connection.
    Session(Session),
    /// Has a fixed reply.
    Constant(Reply),
    /// Has already changed the transaction of the connection, with this reply.
    Completed(Reply),
}

/// A command that takes several steps, or involves all machines.
#[derive(Debug, PartialEq, Eq)]
#[expect(missing_docs, reason = "the variants are named after their commands")]
pub enum Global {
    Scan(Scan),
    Keys(Bytes),
    DbSize,
    FlushAll,
    Info(Vec<Bytes>),
    ClusterInfo,
    ClusterMyId,
    ClusterNodes,
    ClusterShards,
    ClusterSlots,
    ScriptLoad(Script),
    ScriptExists(Vec<String>),
    ScriptFlush,
}

/// A command that changes the transaction of the connection. `WATCH` is a [`Write`].
#[derive(Debug, PartialEq, Eq)]
#[expect(missing_docs, reason = "the variants are named after their commands")]
pub enum Transaction {
    Multi,
    Exec,
    Discard,
    Unwatch,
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

/// The arguments of `AUTH`.
#[derive(Debug, PartialEq, Eq)]
pub struct Credentials {
    /// The name of the user, unless it was omitted.
    pub user: Option<Bytes>,
    /// The password of that user.
    pub password: Bytes,
}
