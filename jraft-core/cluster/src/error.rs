//! The errors of machines and of administration.

use std::fmt;

use jraft_core::members::ParseError;
use jraft_core::rpc::RpcError;
use jraft_core::storage::StorageError;
use jraft_core::{Rejection, StartError, Status};

/// The result of an operation on a cluster.
pub type Result<T, E = Error> = std::result::Result<T, E>;

/// Why a machine has stopped, or an operation on a cluster has failed.
#[derive(Clone, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum Error {
    /// The machine has left the cluster in an orderly way, and has deleted its data.
    #[error("this machine is drained. To let it join again, remove its data directory")]
    Drained,
    /// A recovery has continued without this machine. It has kept its files.
    #[error(
        "this machine was declared lost, and its data is outdated. To join again, move its data \
         directory aside"
    )]
    Lost,
    /// A cluster was not created, because one exists.
    #[error("the cluster exists already")]
    Exists,
    /// The operation may have started, and may still complete. It is safe to repeat.
    #[error("{0}")]
    Incomplete(String),
    /// Any other failure.
    #[error("{0}")]
    Failed(String),
}

/// `main` prints its error in this format.
impl fmt::Debug for Error {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(self, f)
    }
}

pub(crate) fn failed(reason: impl ToString) -> Error {
    Error::Failed(reason.to_string())
}

/// Returns [`Error::Failed`] with a formatted message, unless the condition holds.
macro_rules! ensure {
    ($condition:expr, $($message:tt)+) => {
        if !$condition {
            return Err($crate::Error::Failed(format!($($message)+)));
        }
    };
}
pub(crate) use ensure;

macro_rules! from_messages {
    ($($source:ty),+) => {$(
        impl From<$source> for Error {
            fn from(error: $source) -> Self {
                failed(error)
            }
        }
    )+};
}

from_messages!(ParseError, Rejection, RpcError, StartError, Status, StorageError, std::io::Error);

impl From<jraft_core::Error> for Error {
    fn from(error: jraft_core::Error) -> Self {
        match error {
            jraft_core::Error::Rejected(rejection) => rejection.into(),
            other => Self::Incomplete(other.to_string()),
        }
    }
}

/// Formats a list for a message.
pub(crate) fn list(items: impl IntoIterator<Item = impl ToString>) -> String {
    items.into_iter().map(|item| item.to_string()).collect::<Vec<_>>().join(", ")
}
