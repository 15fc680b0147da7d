//! Why bytes are not a frame.

use std::io;

/// Why bytes are not a frame. The connection must be closed: the start of the next frame is unknown.
#[non_exhaustive]
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum FrameError {
    /// The first byte is not one of bolt.
    #[error("not bolt: it looks like {looks_like}")]
    NotBolt {
        /// What it resembles.
        looks_like: String,
    },
    /// An alert of TLS. The port has read the first bytes of a request, and no request.
    #[error(
        "not bolt: it looks like TLS. That port takes nothing else, and this process has no certificate"
    )]
    TlsRequired,
    /// Bolt's second protocol, which no SOFAJRaft node speaks.
    #[error("bolt protocol V2 is not supported, only V1")]
    UnsupportedV2,
    /// The type byte is unknown.
    #[error("unknown frame type {0}")]
    UnknownType(u8),
    /// A request where only responses can arrive, or the reverse.
    #[error("a frame of type {0} has no place on this side of a connection")]
    UnexpectedType(u8),
    /// The command code is unknown, or does not go with the type.
    #[error("command code {command} in a frame of type {kind}")]
    UnknownCommand {
        /// The type byte.
        kind: u8,
        /// The command code.
        command: u16,
    },
    /// A length is below zero.
    #[error("negative length {len} of the {part}")]
    NegativeLength {
        /// Which part.
        part: &'static str,
        /// Its length.
        len: i32,
    },
    /// A part is longer than the limit.
    #[error("{part} of {len} bytes, the limit is {limit}{}", option_hint(.part))]
    TooLong {
        /// Which part.
        part: &'static str,
        /// The length.
        len: usize,
        /// The limit.
        limit: usize,
    },
    /// The status of a response is not in the table.
    #[error("unknown response status {0:#06x}")]
    UnknownStatus(u16),
}

/// The other limits are those of the format.
fn option_hint(part: &str) -> &'static str {
    if part == CONTENT { " (option `max_frame_bytes`)" } else { "" }
}

/// The part of a frame that holds the message.
pub(super) const CONTENT: &str = "content";

impl From<FrameError> for io::Error {
    fn from(error: FrameError) -> Self {
        Self::new(io::ErrorKind::InvalidData, error)
    }
}

/// Says which other protocol `bytes` look like. The log line then tells an operator what was connected by mistake.
pub(crate) fn looks_like(bytes: &[u8]) -> String {
    const HTTP: [&[u8]; 7] =
        [b"GET ", b"POST ", b"PUT ", b"HEAD ", b"DELETE ", b"OPTIONS ", b"CONNECT "];
    if HTTP.iter().any(|method| bytes.starts_with(method)) {
        "an HTTP request".to_owned()
    } else if bytes.starts_with(b"HTTP/1") {
        "the answer of an HTTP server. Is this the port of the node?".to_owned()
    } else if bytes.starts_with(b"PRI * HTTP/2") {
        "HTTP/2 or gRPC".to_owned()
    } else if bytes.starts_with(&[0x16, 3]) {
        "a TLS handshake, and this port has no certificate".to_owned()
    } else if bytes.starts_with(b"SSH-") {
        "SSH".to_owned()
    } else {
        format!("nothing known (first byte {:#04x})", bytes[0])
    }
}
