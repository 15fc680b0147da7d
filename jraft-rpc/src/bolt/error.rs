//! Errors in frames of bolt (SOFAJRaft's RPC protocol), and detection of peers that use another
//! protocol.

use std::io;

/// A malformed or oversized frame.
///
/// After a decoding error the connection must be closed, because the next frame boundary is
/// unknown.
#[non_exhaustive]
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum FrameError {
    /// The first byte is not a bolt protocol code.
    #[error("not a bolt frame: received {looks_like}")]
    NotBolt {
        /// A description of the protocol that the bytes resemble.
        looks_like: String,
    },
    /// The server answered a plaintext connection with a TLS alert. It has not processed any
    /// request on that connection.
    #[error(
        "the server requires TLS, but this process has no certificate; pass `--credential` or \
         `--secret`"
    )]
    TlsRequired,
    /// The peer has started an HTTP/2 connection, and so processes no bolt frame.
    #[error(
        "the peer uses gRPC, but this process uses bolt (see the option `rpc_protocol`, or `--grpc`)"
    )]
    Grpc,
    /// The frame uses bolt protocol V2, which SOFAJRaft nodes do not send.
    #[error("bolt protocol V2 is not supported, only V1")]
    UnsupportedV2,
    /// The type byte is unknown.
    #[error("unknown frame type {0}")]
    UnknownType(u8),
    /// A client received a request, or a server received a response.
    #[error("unexpected frame type {0} on this side of the connection")]
    UnexpectedType(u8),
    /// The command code is unknown or does not match the frame type.
    #[error("invalid command code {command} for frame type {kind}")]
    UnknownCommand {
        /// The type byte.
        kind: u8,
        /// The command code.
        command: u16,
    },
    /// A length field is negative.
    #[error("negative {part} length {len}")]
    NegativeLength {
        /// `class name`, `header` or `content`.
        part: &'static str,
        /// The value of the length field.
        len: i32,
    },
    /// A part of the frame exceeds its maximum length.
    #[error("{part} of {len} bytes exceeds the limit of {limit}{}", option_hint(.part))]
    TooLong {
        /// `class name`, `header` or `content`.
        part: &'static str,
        /// The actual length in bytes.
        len: usize,
        /// The maximum length in bytes.
        limit: usize,
    },
    /// The response status is not defined by bolt.
    #[error("unknown response status {0:#06x}")]
    UnknownStatus(u16),
}

/// Returns a suffix for the `TooLong` message, naming the option that sets the limit. Only the
/// content has a configurable limit, so the suffix is empty for the other parts.
fn option_hint(part: &str) -> &'static str {
    if part == CONTENT { " (option `max_frame_bytes`)" } else { "" }
}

/// The name of the frame part that holds the message.
pub(super) const CONTENT: &str = "content";

impl From<FrameError> for io::Error {
    fn from(error: FrameError) -> Self {
        Self::new(io::ErrorKind::InvalidData, error)
    }
}

/// Returns whether `bytes` are the first that an HTTP/2 client or server sends.
pub(super) fn is_http2(bytes: &[u8]) -> bool {
    bytes.starts_with(b"PRI * HTTP/2") || is_http2_settings(bytes)
}

/// Returns whether `bytes` start with a short SETTINGS frame, as those of an HTTP/2 server do.
pub(crate) const fn is_http2_settings(bytes: &[u8]) -> bool {
    matches!(bytes, [0, 0, _length, 4, ..])
}

pub(crate) fn is_tls_handshake(bytes: &[u8]) -> bool {
    bytes.starts_with(&[0x16, 3])
}

/// Guesses the protocol of `bytes`, so that an operator can identify a misdirected client.
pub(crate) fn guess_protocol(bytes: &[u8]) -> String {
    const HTTP_METHODS: [&[u8]; 7] =
        [b"GET ", b"POST ", b"PUT ", b"HEAD ", b"DELETE ", b"OPTIONS ", b"CONNECT "];
    if HTTP_METHODS.iter().any(|method| bytes.starts_with(method)) {
        "an HTTP request".to_owned()
    } else if bytes.starts_with(b"HTTP/1") {
        "an HTTP response (check that this is the node's RPC port)".to_owned()
    } else if is_http2(bytes) {
        "HTTP/2 or gRPC".to_owned()
    } else if bytes.starts_with(&[1, 1, 0]) {
        "a bolt request".to_owned()
    } else if is_tls_handshake(bytes) {
        "a TLS handshake, but TLS is not enabled on this port".to_owned()
    } else if bytes.starts_with(b"SSH-") {
        "SSH".to_owned()
    } else {
        format!("an unknown protocol (first byte {:#04x})", bytes[0])
    }
}
