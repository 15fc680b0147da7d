//! The errors of this crate.

use std::io;

use jraft_core::backup::BackupError;
use jraft_core::storage::StorageError;
use jraft_core::{RaftError, Status};

/// The result of an operation on an archive or a remote backup.
pub type Result<T> = std::result::Result<T, Error>;

/// Why an operation on an archive or a remote backup has failed.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    /// The bucket or the directory cannot be reached, or has refused a request.
    #[error("{0}")]
    Store(String),
    /// An object is missing or corrupt.
    #[error("{place} {problem}")]
    Damaged {
        /// The URL or the path of the object, or of its base.
        place: String,
        /// What is wrong, such as "is missing".
        problem: String,
    },
    /// The archive cannot do what was asked.
    #[error("{0}")]
    Invalid(String),
    /// A local file cannot be used.
    #[error(transparent)]
    Local(#[from] io::Error),
    /// The group or the cluster has failed a request.
    #[error("{}", .0.message())]
    Remote(Status),
}

impl Error {
    /// Returns the message, with the closest code.
    pub fn to_status(&self) -> Status {
        match self {
            Self::Remote(status) => status.clone(),
            Self::Invalid(message) => Status::new(RaftError::EINVAL, message.clone()),
            error => Status::new(RaftError::EIO, error.to_string()),
        }
    }
}

impl From<Status> for Error {
    fn from(status: Status) -> Self {
        Self::Remote(status)
    }
}

impl From<StorageError> for Error {
    fn from(error: StorageError) -> Self {
        Self::Local(io::Error::other(error))
    }
}

impl From<BackupError> for Error {
    fn from(error: BackupError) -> Self {
        match error {
            BackupError::Remote(status) => Self::Remote(status),
            error => Self::Local(io::Error::other(error)),
        }
    }
}

impl From<jraft_cluster::Error> for Error {
    fn from(error: jraft_cluster::Error) -> Self {
        Self::Remote(error.to_status())
    }
}
