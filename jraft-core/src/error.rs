//! [`Error`], the error of a request that changes a group.

use std::fmt;

use jraft_consensus::Rejection;
use jraft_spi::{LogIndex, RaftError, Status};

use crate::rejection;

/// The error of a request that changes a group: a command, a membership change, a leadership
/// transfer or a snapshot.
///
/// The variant indicates whether the request has taken effect, so this enum is exhaustive. Reads
/// fail with a [`Rejection`], which converts into this type.
///
/// `Debug` prints the same text as `Display`, so the error is readable when `main` returns it.
#[derive(Clone, PartialEq, thiserror::Error)]
pub enum Error {
    /// The request has had no effect, and never will.
    #[error("rejected: {0}")]
    Rejected(Rejection),
    /// The request may have taken effect, or may still do so.
    ///
    /// Retry a command only with the same request ID, or if it is idempotent. `ESTALE` means that
    /// the request ID is too old for the deduplication table. Before retrying another request,
    /// check the state of the group.
    #[error("outcome unknown: {0}")]
    Unknown(Status),
    /// The command of a [`StoredApp`](crate::StoredApp) has failed, and changed nothing.
    ///
    /// The error is committed like a reply, so a retry with the same request ID returns it again.
    /// If the group has evicted the reply by then, only the message is lost.
    #[error("the command failed: {0}")]
    Command(CommandError),
    /// The command was applied, but its reply is not available. Do not retry it.
    #[error("applied at index {index}, but {}", reason.message())]
    ReplyUnavailable {
        /// The index at which the command was applied.
        index: LogIndex,
        /// `ENOENT` if an earlier attempt was applied, and its reply has been evicted. `EINTERNAL`
        /// if the reply is missing, has another type, or cannot be encoded or decoded.
        reason: Status,
    },
}

/// Why the command of a [`StoredApp`](crate::StoredApp) has failed: `apply` has returned an error,
/// panicked, or exceeded a limit. `Display` prints the [message](Self::message).
#[derive(Clone, Debug, PartialEq, thiserror::Error)]
#[error("{}", status.message())]
pub struct CommandError {
    index: LogIndex,
    status: Status,
}

impl CommandError {
    pub(crate) fn new(index: LogIndex, message: String) -> Self {
        Self { index, status: Status::new(RaftError::EINVAL, message) }
    }

    /// Returns the message of the application's error, with its causes. It is cut off at 4 KiB.
    pub fn message(&self) -> &str {
        self.status.message()
    }

    /// Returns the index of the log entry that records the failure.
    pub const fn index(&self) -> LogIndex {
        self.index
    }
}

impl Error {
    /// Returns `true` for [`Error::Rejected`]: the request was not executed, and never will be.
    pub const fn is_rejected(&self) -> bool {
        matches!(self, Self::Rejected(_))
    }

    /// Returns the SOFAJRaft error code and message.
    pub const fn status(&self) -> &Status {
        match self {
            Self::Rejected(rejection) => rejection.status(),
            Self::Command(error) => &error.status,
            Self::Unknown(status) | Self::ReplyUnavailable { reason: status, .. } => status,
        }
    }

    /// Returns a suitable HTTP status code.
    ///
    /// | status | meaning | should the client retry? |
    /// | ------ | ------- | ------------------------ |
    /// | 400, 413 | not applied: invalid, too large, or the request ID was reused | no |
    /// | 403 | not applied: a member has denied access | no |
    /// | 409 | outcome unknown: the request ID is too old | no |
    /// | 422 | the command has failed, and changed nothing | not unchanged |
    /// | 500 | applied, but the reply is unavailable; or the query of a read has failed | no |
    /// | 503 | not applied | yes |
    /// | 504 | outcome unknown | with the same request ID |
    pub fn http_status(&self) -> u16 {
        match self {
            Self::Rejected(rejection) => rejection.http_status(),
            Self::Unknown(status) if status.is(RaftError::ESTALE) => 409,
            Self::Unknown(_) => 504,
            Self::Command(_) => 422,
            Self::ReplyUnavailable { .. } => 500,
        }
    }

    /// Returns a message for the clients of your service, to send with the
    /// [`http_status`](Self::http_status).
    ///
    /// Unlike `Display`, it names no address and gives no advice to operators. Log the `Display`
    /// form for them. For [`Error::Command`], it is the message of the application's own error or
    /// panic, so match that variant first if those can reveal too much, such as SQL.
    pub fn public_message(&self) -> &str {
        match self {
            Self::Rejected(rejection) => rejection.public_message(),
            Self::Unknown(status) if status.is(RaftError::ESTALE) => {
                "the request ID is too old; the request may have been applied earlier"
            }
            Self::Unknown(_) => "the request has not completed, but may have been applied",
            Self::Command(error) => error.message(),
            Self::ReplyUnavailable { .. } => "the request was applied, but its result is lost",
        }
    }

    pub(crate) fn reply_evicted(index: LogIndex) -> Self {
        let reason = Status::new(RaftError::ENOENT, "the reply was evicted");
        Self::ReplyUnavailable { index, reason }
    }

    /// Classifies the failure of an operation that has already been submitted to a node.
    ///
    /// A timeout or a shutdown may have interrupted the operation at any point. Any other error
    /// means that it had no effect.
    pub(crate) fn from_submitted_request(rejection: Rejection) -> Self {
        match rejection {
            Rejection::Timeout(status) | Rejection::ShuttingDown(status) => Self::Unknown(status),
            rejection => Self::Rejected(rejection),
        }
    }

    /// Classifies the failure of a request that was sent to a remote node.
    pub(crate) fn from_response(status: Status) -> Self {
        // A SOFAJRaft leader that steps down during a membership change responds with `EPERM`,
        // although the change may still commit. A follower rejects a change with the same code, so
        // only the message distinguishes the two (`NodeImpl.ConfigurationCtx#reset`).
        if status.is(RaftError::EPERM) && status.message() == SOFAJRAFT_STEPPED_DOWN {
            return Self::Unknown(status);
        }
        Self::from_submitted_request(rejection::from_remote_status(status))
    }

    /// Classifies the failure of a transfer request that was sent to a remote node.
    pub(crate) fn from_transfer_response(status: Status) -> Self {
        // Leadership has moved, but not to the target.
        if status.is(RaftError::ECANCELED) {
            return Self::Unknown(status);
        }
        Self::from_response(status)
    }
}

const SOFAJRAFT_STEPPED_DOWN: &str = "Leader stepped down.";

impl fmt::Debug for Error {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(self, f)
    }
}

impl From<Rejection> for Error {
    fn from(rejection: Rejection) -> Self {
        Self::Rejected(rejection)
    }
}

impl From<Error> for Status {
    fn from(error: Error) -> Self {
        match error {
            Error::Rejected(rejection) => rejection.into(),
            Error::Unknown(status) | Error::Command(CommandError { status, .. }) => status,
            Error::ReplyUnavailable { .. } => Self::new(RaftError::EINTERNAL, error.to_string()),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn maps_errors_to_http_status() {
        let unknown = |error| Error::Unknown(Status::new(error, ""));
        let errors = [RaftError::EINTERNAL, RaftError::ESTALE, RaftError::ETIMEDOUT].map(unknown);
        assert_eq!(errors.map(|error| error.http_status()), [504, 409, 504]);
        assert_eq!(Error::from(rejection::request_id_reused(LogIndex(1))).http_status(), 400);
        let evicted = Error::reply_evicted(LogIndex(1));
        assert_eq!(evicted.http_status(), 500);
        let status = crate::worker::fsm::replaced_by_snapshot_status();
        assert_eq!(Error::Unknown(status).http_status(), 504, "a retry can succeed");
    }

    #[test]
    fn public_message_reveals_only_the_error_of_a_command() {
        use RaftError::{EACCES, EBUSY, EINVAL, EIO, ENOSPC, EPERM, ESHUTDOWN, ESTALE, ETIMEDOUT};
        for code in [EACCES, EBUSY, EINVAL, EIO, ENOSPC, EPERM, ESHUTDOWN, ESTALE, ETIMEDOUT] {
            let status = Status::new(code, "secret:8081 needs a restart");
            let rejection = rejection::from_remote_status(status.clone());
            for error in [Error::Rejected(rejection), Error::Unknown(status)] {
                assert!(error.to_string().contains("secret"), "{error}");
                assert!(!error.public_message().contains("secret"), "{error}");
            }
        }
        let failure = Error::Command(CommandError::new(LogIndex(1), "sold out".to_owned()));
        assert_eq!(failure.public_message(), "sold out");
    }

    #[test]
    fn sofajraft_step_down_leaves_outcome_unknown() {
        let error = |text| Error::from_response(Status::new(RaftError::EPERM, text));
        assert!(!error("Leader stepped down.").is_rejected());
        assert!(error("Not leader").is_rejected());
    }

    #[test]
    fn classifies_remote_errors_as_rejected_or_unknown() {
        use RaftError::{EBUSY, ECANCELED, EHOSTDOWN, ENODESHUTDOWN, EPERM, ETIMEDOUT};
        let statuses = [EPERM, EBUSY, EHOSTDOWN, ECANCELED, ETIMEDOUT, ENODESHUTDOWN]
            .map(|code| Status::new(code, "text"));
        let change = statuses.clone().map(Error::from_response);
        assert_eq!(change.clone().map(Status::from), statuses);
        assert_eq!(change.map(|error| error.is_rejected()), [true, true, true, true, false, false]);
        let transfer = statuses.map(|status| Error::from_transfer_response(status).is_rejected());
        assert_eq!(transfer, [true, true, true, false, false, false]);
    }
}
