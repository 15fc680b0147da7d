//! Messages of the wire to plain values and back, refusing bytes that make no message (`ProtobufSerializer`).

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

pub use append::{MAX_ENTRIES, MAX_PEERS, encode_batch};
pub use encoded::EncodedRequest;
pub use request::{decode_request, encode_request, encode_user_request};
pub use response::{
    Expected, ResponseError, decode_response, decode_user_response, encode_error, encode_response,
};

/// Why bytes make no request.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum DecodeError {
    /// Not protobuf, or a required field is missing: answered at the level of bolt, as the reference does.
    Unparsable(String),
    /// A message that says something impossible: answered with this status.
    Invalid(Status),
}

impl DecodeError {
    pub(crate) fn unparsable(why: impl Into<String>) -> Self {
        Self::Unparsable(why.into())
    }

    pub(crate) fn invalid(why: impl Into<String>) -> Self {
        Self::Invalid(Status::new(RaftError::EINVAL, why))
    }
}
