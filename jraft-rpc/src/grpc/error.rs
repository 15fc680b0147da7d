//! The status codes of gRPC, and the errors that end a single call.

/// The values of `grpc-status` that this library sends.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Code {
    Ok = 0,
    Unknown = 2,
    DeadlineExceeded = 4,
    ResourceExhausted = 8,
    Unimplemented = 12,
    Internal = 13,
}

/// The reason why a stream has no usable message.
#[derive(Debug, thiserror::Error)]
pub(crate) enum CallError {
    /// The peer has sent something that is malformed or too large.
    #[error("{message}")]
    Invalid { code: Code, message: String },
    /// The stream was reset, or its connection has ended.
    #[error(transparent)]
    Stream(#[from] h2::Error),
}

impl CallError {
    pub(crate) fn malformed(message: impl Into<String>) -> Self {
        Self::Invalid { code: Code::Internal, message: message.into() }
    }
}
