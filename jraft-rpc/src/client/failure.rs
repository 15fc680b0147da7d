//! The reason that a client connection failed or ended.

use std::{fmt, io};

use jraft_spi::Endpoint;
use jraft_spi::rpc::RpcError;

use crate::bolt::FrameError;
use crate::io::RejectedCertificate;

/// The reason for a failed call. Certificate errors have their own variant, so that a node can
/// recognize them without parsing the error text.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Failure {
    Certificate(String),
    Other(String),
}

impl Failure {
    /// Converts the failure of a call to `to`. `maybe_sent` is `true` if the server may have
    /// received the request.
    pub(super) fn into_rpc_error(self, to: Endpoint, maybe_sent: bool) -> RpcError {
        match self {
            Self::Certificate(reason) => RpcError::Certificate { to, reason, maybe_sent },
            Self::Other(reason) if maybe_sent => RpcError::ConnectionLost { to, reason },
            Self::Other(reason) => RpcError::NotConnected { to, reason },
        }
    }
}

impl From<io::Error> for Failure {
    fn from(error: io::Error) -> Self {
        let is_about_certificate = error.get_ref().is_some_and(|inner| {
            inner.is::<RejectedCertificate>()
                || matches!(inner.downcast_ref(), Some(FrameError::TlsRequired))
        });
        if is_about_certificate {
            Self::Certificate(error.to_string())
        } else {
            Self::Other(error.to_string())
        }
    }
}

impl From<String> for Failure {
    fn from(reason: String) -> Self {
        Self::Other(reason)
    }
}

impl From<&str> for Failure {
    fn from(reason: &str) -> Self {
        Self::Other(reason.to_owned())
    }
}

impl fmt::Display for Failure {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let (Self::Certificate(reason) | Self::Other(reason)) = self;
        f.write_str(reason)
    }
}
