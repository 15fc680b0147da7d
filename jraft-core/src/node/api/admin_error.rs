//! The error of administrative operations.

use std::fmt;

use jraft_spi::{PeerId, RaftError, Status};

use crate::closure::Rejection;

/// An error of a membership change, a leadership transfer, a snapshot or a forced configuration.
///
/// The variant indicates whether the operation may have taken effect. `Debug` prints the same text
/// as `Display`, so the error is readable when `main` returns it.
#[non_exhaustive]
#[derive(Clone, PartialEq, thiserror::Error)]
pub enum AdminError {
    /// The operation did not take effect. It is safe to retry.
    #[error("{0}")]
    Rejected(#[from] Rejection),
    /// The operation may have taken effect, or may still do so. Check the state of the group before
    /// retrying.
    #[error("outcome unknown: {status}")]
    Unknown {
        /// Why the outcome is unknown.
        status: Status,
    },
    /// The leader stepped down during a transfer, but a node other than the target was elected.
    #[error("{status}")]
    OtherLeader {
        /// The new leader.
        leader: PeerId,
        /// `ECANCELED`, with a message that names the new leader and the target.
        status: Status,
    },
}

impl AdminError {
    /// Classifies the failure of an operation that has already been submitted to a node.
    ///
    /// A timeout or a shutdown may have interrupted the operation at any point. Any other error
    /// means that it had no effect.
    pub(crate) fn from_submitted_request(rejection: Rejection) -> Self {
        match rejection {
            Rejection::Timeout(status) | Rejection::ShuttingDown(status) => {
                Self::Unknown { status }
            }
            rejection => Self::Rejected(rejection),
        }
    }

    /// Classifies the failure of a request that was sent to a remote node.
    pub(crate) fn from_response(status: Status) -> Self {
        // A SOFAJRaft leader that steps down during a membership change responds with `EPERM`,
        // although the change may still commit. A follower rejects a change with the same code, so
        // only the message distinguishes the two (`NodeImpl.ConfigurationCtx#reset`).
        if status.is(RaftError::EPERM) && status.message() == SOFAJRAFT_STEPPED_DOWN {
            return Self::Unknown { status };
        }
        Self::from_submitted_request(Rejection::from_remote_status(status))
    }

    /// Classifies the failure of a transfer request that was sent to a remote node.
    pub(crate) fn from_transfer_response(status: Status) -> Self {
        // The remote node encodes `OtherLeader` as `ECANCELED`. The response has no field for the
        // new leader, so that variant cannot be reconstructed here.
        if status.is(RaftError::ECANCELED) {
            return Self::Unknown { status };
        }
        Self::from_response(status)
    }

    /// Returns `true` if the operation certainly did not take effect.
    pub const fn is_rejected(&self) -> bool {
        matches!(self, Self::Rejected(_))
    }

    /// Returns the SOFAJRaft error code and message.
    pub const fn status(&self) -> &Status {
        match self {
            Self::Rejected(rejection) => rejection.status(),
            Self::Unknown { status } | Self::OtherLeader { status, .. } => status,
        }
    }
}

impl fmt::Debug for AdminError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(self, f)
    }
}

impl From<AdminError> for Status {
    fn from(error: AdminError) -> Self {
        error.status().clone()
    }
}

const SOFAJRAFT_STEPPED_DOWN: &str = "Leader stepped down.";

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn sofajraft_step_down_leaves_outcome_unknown() {
        let error = |text| AdminError::from_response(Status::new(RaftError::EPERM, text));
        assert!(!error("Leader stepped down.").is_rejected());
        assert!(error("Not leader").is_rejected());
    }

    #[test]
    fn classifies_remote_errors_as_rejected_or_unknown() {
        use RaftError::{EBUSY, ECANCELED, EHOSTDOWN, ENODESHUTDOWN, EPERM, ETIMEDOUT};
        let statuses = [EPERM, EBUSY, EHOSTDOWN, ECANCELED, ETIMEDOUT, ENODESHUTDOWN]
            .map(|code| Status::new(code, "text"));
        let change = statuses.clone().map(AdminError::from_response);
        assert_eq!(change.clone().map(Status::from), statuses);
        assert_eq!(change.map(|error| error.is_rejected()), [true, true, true, true, false, false]);
        let transfer =
            statuses.map(|status| AdminError::from_transfer_response(status).is_rejected());
        assert_eq!(transfer, [true, true, true, false, false, false]);
    }
}
