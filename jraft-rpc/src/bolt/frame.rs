//! Decoded frames of Bolt, the RPC protocol that SOFAJRaft uses. A frame is an `RpcCommand` in
//! Java.

use std::time::Duration;

use bytes::Bytes;

use super::status::ResponseStatus;

/// The frame types that one side of a connection can receive.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Accepts {
    /// Requests and heartbeats, as received by a server.
    Requests,
    /// Responses and heartbeat acknowledgements, as received by a client.
    Responses,
}

/// A complete bolt frame.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Frame {
    /// A request, including a one-way request.
    Request(RequestFrame),
    /// The response to a request.
    Response(ResponseFrame),
    /// A liveness check of the connection. Unrelated to Raft heartbeats.
    Heartbeat {
        /// The ID that the acknowledgement echoes.
        id: i32,
    },
    /// The acknowledgement of a heartbeat.
    HeartbeatAck {
        /// The ID of the heartbeat.
        id: i32,
    },
}

/// A request frame. After decoding, `class`, `header` and `content` are slices of the read buffer.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RequestFrame {
    /// The ID that the response echoes.
    pub id: i32,
    /// Whether the sender expects no response.
    pub one_way: bool,
    /// The code of the serialization format, such as protobuf. A successful response echoes it.
    pub codec: u8,
    /// The sender's timeout in milliseconds. Zero or negative means no timeout.
    pub timeout_ms: i32,
    /// The class name, which identifies the message type.
    pub class: Bytes,
    /// The bolt header. For `AppendEntries` it holds the group, sender and receiver IDs.
    pub header: Bytes,
    /// The serialized message.
    pub content: Bytes,
}

impl RequestFrame {
    /// Returns how long the sender waits for the response, if it has a limit.
    pub(crate) fn timeout(&self) -> Option<Duration> {
        let timeout_ms = u64::try_from(self.timeout_ms).ok().filter(|ms| *ms > 0);
        timeout_ms.map(Duration::from_millis)
    }

    /// Returns the total length of `class`, `header` and `content` in bytes.
    pub(crate) const fn size(&self) -> usize {
        self.class.len() + self.header.len() + self.content.len()
    }
}

/// A response frame. After decoding, `class`, `header` and `content` are slices of the read buffer.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ResponseFrame {
    /// The ID of the request.
    pub id: i32,
    /// The code of the serialization format, such as protobuf.
    pub codec: u8,
    /// The transport-level status.
    pub status: ResponseStatus,
    /// The class name, which identifies the message type.
    pub class: Bytes,
    /// The bolt header. SOFAJRaft always leaves it empty.
    pub header: Bytes,
    /// The serialized message.
    pub content: Bytes,
}
