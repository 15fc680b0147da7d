//! [`Rejection`], the error of a request that has had no effect.

use std::fmt;

use jraft_spi::{Configuration, LogIndex, PeerId, RaftError, Status};

/// The reason why a request was rejected.
///
/// A rejected request had no effect. The variant indicates whether, and where, a retry can succeed;
/// [`status`](Self::status) returns the SOFAJRaft error code.
///
/// `Debug` prints the same text as `Display`, so the error is readable when `main` returns it.
#[non_exhaustive]
#[derive(Clone, PartialEq)]
pub enum Rejection {
    /// This node is not the leader. Retry on the leader.
    NotLeader {
        /// The current leader, if this node knows it.
        leader: Option<PeerId>,
        /// The SOFAJRaft error code and message.
        status: Status,
        /// A description that names the leader, or explains why there is none.
        message: Box<str>,
    },
    /// This node was removed from the group, or has not been added yet. Retry on a member.
    NotMember {
        /// The last configuration that this node knows. It may be empty.
        members: Configuration,
        /// The SOFAJRaft error code and message.
        status: Status,
    },
    /// A queue or the disk is full (backpressure), or a leadership transfer or membership change is
    /// in progress. Retry after a short delay.
    Busy(Status),
    /// The disks of a `StoredApp` are almost full (`ENOSPC`). Until there is space again, the group
    /// accepts only reads, and commands that free space.
    NoSpace(Status),
    /// The payload does not fit into one RPC frame (option `max_frame_bytes`).
    TooLarge(Status),
    /// The request is invalid. A retry would fail too, unless the code is `EVERSION`: such a
    /// request becomes valid when a rolling upgrade has finished.
    Invalid(Status),
    /// A different command has used the request ID. A retry with that ID would fail too.
    ///
    /// Commands are compared by their encoding. An equal command therefore counts as different if
    /// it contains a `HashMap`, or if a new version of the application encodes it differently.
    RequestIdReused {
        /// The index of the command that first used the ID.
        index: LogIndex,
        /// `EINVAL`, with a message that names that index.
        status: Status,
    },
    /// This node is shutting down or has shut down. Retry on another member.
    ShuttingDown(Status),
    /// The request timed out.
    Timeout(Status),
    /// The closure of a read has returned an error. The status has its message and causes, and the
    /// code `EINVAL`, so that a remote client does not retry the query.
    Query(Status),
    /// Any other failure: for example, a node has failed or is unreachable, its state machine has
    /// halted, or it has denied access to this caller (`EACCES`).
    Failed(Status),
}

impl Rejection {
    /// Returns the SOFAJRaft error code and message.
    pub const fn status(&self) -> &Status {
        match self {
            Self::NotLeader { status, .. }
            | Self::NotMember { status, .. }
            | Self::RequestIdReused { status, .. }
            | Self::Busy(status)
            | Self::NoSpace(status)
            | Self::TooLarge(status)
            | Self::Invalid(status)
            | Self::ShuttingDown(status)
            | Self::Timeout(status)
            | Self::Query(status)
            | Self::Failed(status) => status,
        }
    }

    /// Returns a suitable HTTP status code: 400 for `RequestIdReused`, and for `Invalid` except
    /// with `EVERSION`; 403 if access was denied; 413 for `TooLarge`; 500 for `Query`; and
    /// otherwise 503, which the client may retry.
    pub fn http_status(&self) -> u16 {
        match self {
            Self::Invalid(status) if status.is(RaftError::EVERSION) => 503,
            Self::Invalid(_) | Self::RequestIdReused { .. } => 400,
            Self::Failed(status) if status.is(RaftError::EACCES) => 403,
            Self::TooLarge(_) => 413,
            Self::Query(_) => 500,
            _ => 503,
        }
    }

    /// Returns a message for the clients of your service. Unlike `Display`, it names no address and
    /// gives no advice to operators. Log the `Display` form for them.
    pub fn public_message(&self) -> &'static str {
        match self {
            Self::Invalid(status) if status.is(RaftError::EVERSION) => {
                "the request is not supported yet, and nothing was changed; try again after the \
                 service has been upgraded"
            }
            Self::Invalid(_) => "the request is invalid",
            Self::RequestIdReused { .. } => "the request ID was already used for another request",
            Self::Failed(status) if status.is(RaftError::EACCES) => "access was denied",
            Self::TooLarge(_) => "the request is too large",
            Self::Query(_) => "the query has failed",
            Self::Busy(_) => "the service is busy, and nothing was changed; try again later",
            Self::NoSpace(_) => "the service is out of space, and nothing was changed",
            _ => "the service is unavailable, and nothing was changed; try again later",
        }
    }
}

impl fmt::Debug for Rejection {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(self, f)
    }
}

impl fmt::Display for Rejection {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            // SOFAJRaft's code for these is `EPERM`, which would suggest a lack of permission.
            Self::NotLeader { message, .. } => f.write_str(message),
            Self::NotMember { status, .. } => f.write_str(status.message()),
            other => other.status().fmt(f),
        }
    }
}

impl std::error::Error for Rejection {}

impl From<Rejection> for Status {
    fn from(rejection: Rejection) -> Self {
        rejection.status().clone()
    }
}
