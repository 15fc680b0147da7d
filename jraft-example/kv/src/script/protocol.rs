//! The messages between the server and an interpreter, in MessagePack.

use std::io::{self, Read, Write};

use bytes::Bytes;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

use crate::api::Script;
use crate::limits::MAX_MESSAGE_BYTES;
use crate::resp::Reply;

/// A message of the server. It also answers each [`Event::Call`] with a [`Reply`].
#[derive(Serialize, Deserialize)]
pub(super) enum Request {
    Compile(Script),
    Run(Script),
}

/// A message of the interpreter.
#[derive(Serialize, Deserialize)]
pub(super) enum Event {
    Started,
    Call(Vec<Bytes>),
    Returned(Reply),
    /// The script has exceeded a limit.
    Aborted(Reply),
}

pub(super) fn send(mut output: impl Write, message: &impl Serialize) -> io::Result<()> {
    output.write_all(&rmp_serde::to_vec(message).map_err(io::Error::other)?)
}

pub(super) fn receive<T: DeserializeOwned>(input: impl Read) -> io::Result<T> {
    rmp_serde::from_read(input.take(2 * MAX_MESSAGE_BYTES as u64)).map_err(io::Error::other)
}
