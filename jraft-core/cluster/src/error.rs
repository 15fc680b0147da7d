//! The errors of machines and of administration.

use std::fmt;
use std::sync::Arc;

use jraft_core::backup::BackupError;
pub(crate) use jraft_core::internal::health::list;
use jraft_core::members::ParseError;
use jraft_core::option::OptionError;
use jraft_core::rpc::RpcError;
use jraft_core::storage::StorageError;
use jraft_core::{RaftError, Rejection, StartError, Status};

/// The result of an operation on a cluster.
pub type Result<T, E = Error> = std::result::Result<T, E>;

/// Why a machine has stopped, or an operation on a cluster has failed.
///
/// The variant says what the caller can do about the error, also if it has occurred on another
/// machine. The message is for people, and may change in any release. It includes the message of
/// the underlying error, which [`source_as`](Self::source_as) returns.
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
    /// An argument or a setting is invalid, or does not fit the state of the cluster, such as a
    /// drain that would leave too few machines. Correct it before a retry.
    #[error("{0}")]
    InvalidInput(ErrorDetails),
    /// A machine has denied the request, or one side has rejected the other's certificate.
    #[error("{0}")]
    AccessDenied(ErrorDetails),
    /// A machine is down or still starting, or a group has no quorum or no data. A later retry may
    /// succeed.
    #[error("{0}")]
    Unavailable(ErrorDetails),
    /// An address, a data directory or a backup belongs to another cluster.
    #[error("{0}")]
    OtherCluster(ErrorDetails),
    /// A data directory or a backup is locked or corrupt, or cannot be read or written.
    #[error("{0}")]
    Storage(ErrorDetails),
    /// The operation may have started, and may still complete. It is safe to repeat.
    #[error("{0}")]
    Incomplete(ErrorDetails),
    /// Any other failure, such as a port that is in use, or a state machine that has halted.
    #[error("{0}")]
    Failed(ErrorDetails),
}

/// The message of an [`Error`], and the error that has caused it, if any.
///
/// `Display` prints the message. Two values are equal if their messages are.
#[derive(Clone, Debug)]
pub struct ErrorDetails {
    message: String,
    source: Option<Arc<dyn std::error::Error + Send + Sync>>,
}

impl Error {
    /// Returns the underlying error, if there is one of type `E`.
    ///
    /// For example, [`Storage`](Self::Storage) may have a [`StorageError`], and a failed request
    /// has an [`RpcError`]. `std::error::Error::source` returns `None`, because a report that
    /// prints all sources would otherwise repeat the message.
    pub fn source_as<E: std::error::Error + 'static>(&self) -> Option<&E> {
        match self {
            Self::Drained | Self::Lost | Self::Exists => None,
            Self::InvalidInput(details)
            | Self::AccessDenied(details)
            | Self::Unavailable(details)
            | Self::OtherCluster(details)
            | Self::Storage(details)
            | Self::Incomplete(details)
            | Self::Failed(details) => details.source.as_deref()?.downcast_ref(),
        }
    }

    /// Rewrites the message, to add context. Keeps the variant and the source.
    pub(crate) fn map_message(mut self, rewrite: impl FnOnce(&str) -> String) -> Self {
        match &mut self {
            Self::Drained | Self::Lost | Self::Exists => {}
            Self::InvalidInput(details)
            | Self::AccessDenied(details)
            | Self::Unavailable(details)
            | Self::OtherCluster(details)
            | Self::Storage(details)
            | Self::Incomplete(details)
            | Self::Failed(details) => details.message = rewrite(&details.message),
        }
        self
    }

    /// Like [`Self::map_message`], for advice about a broken file. A newer build's file is intact.
    pub(crate) fn map_message_unless_unsupported(
        self,
        rewrite: impl FnOnce(&str) -> String,
    ) -> Self {
        match self.source_as::<std::io::Error>().map(std::io::Error::kind) {
            Some(std::io::ErrorKind::Unsupported) => self,
            _ => self.map_message(rewrite),
        }
    }

    /// Returns the message and the source, for an error of another variant.
    fn into_details(self) -> ErrorDetails {
        match self {
            Self::Drained | Self::Lost | Self::Exists => ErrorDetails::from_source(self),
            Self::InvalidInput(details)
            | Self::AccessDenied(details)
            | Self::Unavailable(details)
            | Self::OtherCluster(details)
            | Self::Storage(details)
            | Self::Incomplete(details)
            | Self::Failed(details) => details,
        }
    }

    /// Converts the error of a step that may have taken effect. A denied request has not, and
    /// repeating it would not help.
    pub(crate) fn into_incomplete(self) -> Self {
        match self {
            Self::AccessDenied(_) => self,
            error => Self::Incomplete(error.into_details()),
        }
    }

    /// Combines the errors of the machines that an operation needs, under one `message`.
    ///
    /// If any machine denies access, the others probably would too once they are up.
    pub(crate) fn from_probes<'a>(
        message: String,
        errors: impl IntoIterator<Item = &'a Self>,
    ) -> Self {
        let mut first_source = None;
        for error in errors {
            if matches!(error, Self::AccessDenied(_)) {
                return error.clone().map_message(|_| message);
            }
            first_source = first_source.or_else(|| error.clone().into_details().source);
        }
        Self::Unavailable(ErrorDetails { message, source: first_source })
    }

    /// Returns the message with a code for the variant, as `jraft-admin --json` prints them.
    pub fn to_status(&self) -> Status {
        // Another process decodes this with `from_code`. The code is never `ENOENT`, with which a
        // process rejects a request that it does not know.
        let code = match self {
            Self::Exists => RaftError::EEXISTS,
            Self::InvalidInput(_) => RaftError::EINVAL,
            Self::AccessDenied(_) => RaftError::EACCES,
            Self::Unavailable(_) => RaftError::EAGAIN,
            Self::OtherCluster(_) => RaftError::ESTALE,
            Self::Storage(_) => RaftError::EIO,
            // Only the sender knows whether its operation as a whole is incomplete.
            Self::Incomplete(_) => RaftError::ETIMEDOUT,
            Self::Drained | Self::Lost => RaftError::ESHUTDOWN,
            Self::Failed(_) => RaftError::EINTERNAL,
        };
        Status::new(code, self.to_string())
    }

    /// Chooses the variant for a code of [`Self::to_status`], or of the transport.
    pub(crate) const fn from_code(code: RaftError, details: ErrorDetails) -> Self {
        match code {
            RaftError::EINVAL => Self::InvalidInput(details),
            RaftError::EACCES => Self::AccessDenied(details),
            RaftError::EAGAIN | RaftError::EBUSY | RaftError::ETIMEDOUT | RaftError::ESHUTDOWN => {
                Self::Unavailable(details)
            }
            RaftError::ESTALE => Self::OtherCluster(details),
            RaftError::EIO => Self::Storage(details),
            _ => Self::Failed(details),
        }
    }

    /// Returns [`Self::Storage`] with the message of `source`.
    pub(crate) fn storage(source: impl std::error::Error + Send + Sync + 'static) -> Self {
        Self::Storage(ErrorDetails::from_source(source))
    }

    /// Returns [`Self::Failed`] with the message of `source`.
    pub(crate) fn failed(source: impl std::error::Error + Send + Sync + 'static) -> Self {
        Self::Failed(ErrorDetails::from_source(source))
    }
}

/// `main` prints its error in this format.
impl fmt::Debug for Error {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(self, f)
    }
}

impl From<ParseError> for Error {
    fn from(error: ParseError) -> Self {
        Self::InvalidInput(ErrorDetails::from_source(error))
    }
}

impl From<OptionError> for Error {
    fn from(error: OptionError) -> Self {
        Self::InvalidInput(ErrorDetails::from_source(error))
    }
}

impl From<StorageError> for Error {
    fn from(error: StorageError) -> Self {
        Self::storage(error)
    }
}

impl From<StartError> for Error {
    fn from(error: StartError) -> Self {
        match error {
            StartError::Parse(error) => error.into(),
            StartError::Options(error) => error.into(),
            StartError::Storage(error) => error.into(),
            StartError::Listen(error) => error.into(),
            StartError::Duplicate(_)
            | StartError::Tls(_)
            | StartError::Missing { .. }
            | StartError::Identity { .. } => Self::InvalidInput(ErrorDetails::from_source(error)),
            StartError::NotStopped(_) => Self::Unavailable(ErrorDetails::from_source(error)),
            _ => Self::failed(error),
        }
    }
}

impl From<RpcError> for Error {
    fn from(error: RpcError) -> Self {
        let details = ErrorDetails::from_source(error.clone());
        match error {
            RpcError::NotConnected { .. }
            | RpcError::TimedOut { .. }
            | RpcError::ConnectionLost { .. } => Self::Unavailable(details),
            RpcError::Certificate { .. } => Self::AccessDenied(details),
            RpcError::Remote(status) => Self::from_code(status.error(), details),
            _ => Self::Failed(details),
        }
    }
}

impl From<Rejection> for Error {
    fn from(rejection: Rejection) -> Self {
        let details = ErrorDetails::from_source(rejection.clone());
        match rejection {
            Rejection::Invalid(_) | Rejection::TooLarge(_) | Rejection::RequestIdReused { .. } => {
                Self::InvalidInput(details)
            }
            Rejection::NotLeader { .. }
            | Rejection::NotMember { .. }
            | Rejection::Busy(_)
            | Rejection::ShuttingDown(_)
            | Rejection::Timeout(_) => Self::Unavailable(details),
            Rejection::NoSpace(_) => Self::Storage(details),
            // These are the codes of a Raft group, which differ from those of `to_status`.
            _ => match rejection.status().error() {
                RaftError::EACCES => Self::AccessDenied(details),
                RaftError::EIO => Self::Storage(details),
                RaftError::EAGAIN
                | RaftError::ECATCHUP
                | RaftError::EHOSTDOWN
                | RaftError::ENOENT
                | RaftError::ESTALE => Self::Unavailable(details),
                _ => Self::Failed(details),
            },
        }
    }
}

impl From<BackupError> for Error {
    fn from(error: BackupError) -> Self {
        let BackupError::Remote(status) = &error else { return Self::storage(error) };
        let is_denied = status.is(RaftError::EACCES);
        let details = ErrorDetails::from_source(error);
        if is_denied { Self::AccessDenied(details) } else { Self::Unavailable(details) }
    }
}

impl From<jraft_core::Error> for Error {
    fn from(error: jraft_core::Error) -> Self {
        match error {
            jraft_core::Error::Rejected(rejection) => rejection.into(),
            error @ jraft_core::Error::Command(_) => Self::failed(error),
            error => Self::Incomplete(ErrorDetails::from_source(error)),
        }
    }
}

impl ErrorDetails {
    /// The `message` should include that of `source`.
    pub(crate) fn new(
        message: impl Into<String>,
        source: impl std::error::Error + Send + Sync + 'static,
    ) -> Self {
        Self { message: message.into(), source: Some(Arc::new(source)) }
    }

    pub(crate) fn from_source(source: impl std::error::Error + Send + Sync + 'static) -> Self {
        Self::new(source.to_string(), source)
    }
}

impl From<String> for ErrorDetails {
    fn from(message: String) -> Self {
        Self { message, source: None }
    }
}

impl From<&str> for ErrorDetails {
    fn from(message: &str) -> Self {
        message.to_owned().into()
    }
}

impl fmt::Display for ErrorDetails {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.message)
    }
}

impl PartialEq for ErrorDetails {
    fn eq(&self, other: &Self) -> bool {
        self.message == other.message
    }
}

impl Eq for ErrorDetails {}

/// Returns the named variant of [`Error`] with a formatted message, unless the condition holds.
macro_rules! ensure {
    ($condition:expr, $variant:ident, $($message:tt)+) => {
        if !$condition {
            return Err($crate::Error::$variant(format!($($message)+).into()));
        }
    };
}
pub(crate) use ensure;
