//! Serialization and validation of RPC messages (SOFAJRaft's `ProtobufSerializer`).
//!
//! Public only for tests, benchmarks and fuzz targets.

mod append;
mod cli;
mod encoded;
mod fields;
mod read_index;
mod request;
mod response;
mod snapshot;
mod wire;

use jraft_spi::{RaftError, Status};

#[cfg(feature = "grpc")]
pub(crate) use append::append_header_len;
pub use append::{MAX_ENTRIES, MAX_PEERS, encode_batch};
pub use encoded::EncodedRequest;
pub(crate) use request::ping_frame;
pub use request::{decode_request, encode_request, encode_user_request};
pub use response::{
    Expected, ResponseError, decode_response, decode_user_response, encode_error, encode_response,
};

/// The reason that a message cannot be decoded.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum DecodeError {
    /// Invalid protobuf or a missing required field. As in SOFAJRaft, the server responds with an
    /// error status of Bolt, the underlying RPC protocol.
    Unparsable(String),
    /// A well-formed message with an invalid value. The server responds with this status.
    Invalid(Status),
}

impl DecodeError {
    pub(crate) fn unparsable(reason: impl Into<String>) -> Self {
        Self::Unparsable(reason.into())
    }

    pub(crate) fn invalid(reason: impl Into<String>) -> Self {
        Self::Invalid(Status::new(RaftError::EINVAL, reason))
    }
}
