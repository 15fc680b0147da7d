//! Replies and their encoding.

use std::borrow::Cow;
use std::fmt::{Display, Write};

use bytes::{BufMut, Bytes, BytesMut};
use serde::{Deserialize, Serialize};

use crate::limits::MAX_MESSAGE_BYTES;

/// The protocol version of a connection, which `HELLO` selects.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Protocol {
    /// The default.
    Resp2,
    /// Adds types for null, maps and text.
    Resp3,
}

/// The reply to a command, independent of the protocol version.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Reply {
    /// The status `OK`.
    Ok,
    /// Any other status.
    Status(Cow<'static, str>),
    /// An error. The first word is its code, such as `ERR`.
    Error(String),
    /// No value.
    Null,
    /// No list.
    NullArray,
    /// A number.
    Integer(i64),
    /// A binary string.
    Bulk(Bytes),
    /// Text for display: a verbatim string in RESP3.
    Text(String),
    /// A list.
    Array(Vec<Self>),
    /// Named fields: a flat list in RESP2.
    Map(Vec<(Bytes, Self)>),
}

impl Reply {
    /// Returns an error with the generic code `ERR`.
    pub fn error(message: impl Display) -> Self {
        Self::Error(format!("ERR {message}"))
    }

    /// Returns the error for `what` being larger than `limit` bytes.
    pub fn too_large(what: &str, limit: usize) -> Self {
        Self::error(format!("{what} exceeds the limit of {limit} bytes"))
    }

    /// Returns a binary string with the given text.
    pub fn string(text: impl Display) -> Self {
        Self::Bulk(text.to_string().into())
    }

    /// Returns an integer with a length or count.
    pub fn count(count: impl TryInto<i64>) -> Self {
        Self::Integer(count.try_into().unwrap_or(i64::MAX))
    }

    /// Returns a map with the given fields.
    pub fn map(fields: impl IntoIterator<Item = (&'static str, Self)>) -> Self {
        Self::Map(fields.into_iter().map(|(name, value)| (name.into(), value)).collect())
    }

    /// Returns the approximate memory that the reply uses, in bytes. Its encoding is shorter.
    pub fn size(&self) -> usize {
        40 + match self {
            Self::Ok | Self::Null | Self::NullArray | Self::Integer(_) => 0,
            Self::Status(text) => text.len(),
            Self::Error(text) | Self::Text(text) => text.len(),
            Self::Bulk(bytes) => bytes.len(),
            Self::Array(items) => items.iter().map(Self::size).sum(),
            Self::Map(fields) => fields.iter().map(|(name, value)| name.len() + value.size()).sum(),
        }
    }

    /// Adds this element to the size of an array, and fails if that exceeds the limit of a reply.
    pub(crate) fn add_to_array_size(&self, bytes: &mut usize) -> Result<(), Self> {
        *bytes += self.size() - Self::Null.size();
        if *bytes > MAX_MESSAGE_BYTES {
            return Err(Self::too_large("the reply", MAX_MESSAGE_BYTES));
        }
        Ok(())
    }

    /// Converts an error reply to `Err`.
    #[expect(clippy::missing_errors_doc, reason = "the summary says it")]
    pub fn into_result(self) -> Result<Self, Self> {
        if matches!(self, Self::Error(_)) { Err(self) } else { Ok(self) }
    }

    /// Appends the encoded reply to `out`.
    pub fn encode(&self, protocol: Protocol, out: &mut BytesMut) {
        match (self, protocol) {
            (Self::Ok, _) => out.put_slice(b"+OK\r\n"),
            // The text can come from a client, and must not end the line.
            (Self::Status(text), _) => put_line(out, '+', text.replace(['\r', '\n'], " ")),
            (Self::Error(text), _) => put_line(out, '-', text.replace(['\r', '\n'], " ")),
            (Self::Null, Protocol::Resp2) => out.put_slice(b"$-1\r\n"),
            (Self::NullArray, Protocol::Resp2) => out.put_slice(b"*-1\r\n"),
            (Self::Null | Self::NullArray, Protocol::Resp3) => out.put_slice(b"_\r\n"),
            (Self::Integer(number), _) => put_line(out, ':', number),
            (Self::Bulk(bytes), _) => put_string(out, '$', bytes),
            (Self::Text(text), Protocol::Resp2) => put_string(out, '$', text.as_bytes()),
            (Self::Text(text), Protocol::Resp3) => {
                put_string(out, '=', format!("txt:{text}").as_bytes());
            }
            (Self::Array(items), _) => {
                put_line(out, '*', items.len());
                for item in items {
                    item.encode(protocol, out);
                }
            }
            (Self::Map(fields), _) => {
                match protocol {
                    Protocol::Resp2 => put_line(out, '*', 2 * fields.len()),
                    Protocol::Resp3 => put_line(out, '%', fields.len()),
                }
                for (name, value) in fields {
                    put_string(out, '$', name);
                    value.encode(protocol, out);
                }
            }
        }
    }
}

impl From<Option<Bytes>> for Reply {
    fn from(value: Option<Bytes>) -> Self {
        value.map_or(Self::Null, Self::Bulk)
    }
}

impl From<bool> for Reply {
    fn from(value: bool) -> Self {
        Self::Integer(value.into())
    }
}

fn put_line(out: &mut BytesMut, kind: char, content: impl Display) {
    write!(out, "{kind}{content}\r\n").expect("the buffer grows as needed");
}

fn put_string(out: &mut BytesMut, kind: char, bytes: &[u8]) {
    put_line(out, kind, bytes.len());
    out.reserve(bytes.len() + 2);
    out.put_slice(bytes);
    out.put_slice(b"\r\n");
}

#[cfg(test)]
mod tests {
    use super::*;

    fn encoded(reply: &Reply, protocol: Protocol) -> String {
        let mut out = BytesMut::new();
        reply.encode(protocol, &mut out);
        String::from_utf8(out.to_vec()).unwrap().replace("\r\n", "|")
    }

    #[test]
    fn versions_differ_in_null_maps_and_text() {
        let list = Reply::Array(vec![Reply::Null, Reply::Integer(-1), Reply::Text("hi".into())]);
        let reply = Reply::map([("a", list)]);
        assert_eq!(encoded(&reply, Protocol::Resp2), "*2|$1|a|*3|$-1|:-1|$2|hi|");
        assert_eq!(encoded(&reply, Protocol::Resp3), "%1|$1|a|*3|_|:-1|=6|txt:hi|");
    }

    #[test]
    fn error_cannot_inject_second_reply() {
        assert_eq!(encoded(&Reply::error("x\r\n+OK"), Protocol::Resp2), "-ERR x  +OK|");
    }
}
