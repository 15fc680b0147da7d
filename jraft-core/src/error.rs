//! The errors of requests.

use std::fmt;

use jraft_spi::{Configuration, LogIndex, PeerId, RaftError, Status};

use crate::node_status::NodeStatus;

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

impl Error {
    /// Returns `true` if the request has certainly had no effect.
    pub const fn is_rejected(&self) -> bool {
        matches!(self, Self::Rejected(_))
    }

    /// Returns the SOFAJRaft error code and message.
    pub const fn status(&self) -> &Status {
        match self {
            Self::Rejected(rejection) => rejection.status(),
            Self::Unknown(status) | Self::ReplyUnavailable { reason: status, .. } => status,
        }
    }

    /// Returns a suitable HTTP status code.
    ///
    /// | status | meaning | should the client retry? |
    /// | ------ | ------- | ------------------------ |
    /// | 400, 413 | not applied: invalid, too large, or the request ID was reused | no |
    /// | 409 | outcome unknown: the request ID is too old | no |
    /// | 500 | applied, but the reply is unavailable | no |
    /// | 503 | not applied | yes |
    /// | 504 | outcome unknown | with the same request ID |
    pub fn http_status(&self) -> u16 {
        match self {
            Self::Rejected(rejection) => rejection.http_status(),
            Self::Unknown(status) if status.is(RaftError::ESTALE) => 409,
            Self::Unknown(_) => 504,
            Self::ReplyUnavailable { .. } => 500,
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
        Self::from_submitted_request(Rejection::from_remote_status(status))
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
            Error::Unknown(status) => status,
            Error::ReplyUnavailable { .. } => Self::new(RaftError::EINTERNAL, error.to_string()),
        }
    }
}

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
    /// The request is invalid. A retry would fail too.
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
    /// Any other failure: for example, a node has failed or is unreachable, or its state machine
    /// has halted.
    Failed(Status),
}

/// The error message for calls after shutdown. It names a common mistake: a handle does not keep
/// its node alive, so an application that keeps only `start(..).await?.handle().clone()` drops the
/// service and thereby shuts the node down.
pub(crate) const NODE_SHUT_DOWN: &str =
    "the node has shut down; was its `RaftGroupService` dropped?";

impl Rejection {
    /// Classifies an error of the local node. Uses `node` to name the leader or the members.
    pub(crate) fn new(status: Status, node: &NodeStatus) -> Self {
        match status.error() {
            RaftError::EPERM => Self::without_leadership(status, node),
            _ => Self::from_code(status),
        }
    }

    /// Classifies an error of a remote node, whose state is not known here.
    pub(crate) fn from_remote_status(status: Status) -> Self {
        match status.error() {
            RaftError::EPERM | RaftError::EAGAIN => {
                Self::NotLeader { leader: None, message: status.message().into(), status }
            }
            _ => Self::from_code(status),
        }
    }

    pub(crate) fn from_code(status: Status) -> Self {
        match status.error() {
            RaftError::EBUSY => Self::Busy(status),
            RaftError::ENOSPC => Self::NoSpace(status),
            RaftError::EINVAL => Self::Invalid(status),
            RaftError::ENODESHUTDOWN | RaftError::ESHUTDOWN => Self::ShuttingDown(status),
            RaftError::ETIMEDOUT => Self::Timeout(status),
            _ => Self::Failed(status),
        }
    }

    /// Returns `NotMember` or `NotLeader`, according to the state of `node`.
    pub(crate) fn without_leadership(status: Status, node: &NodeStatus) -> Self {
        if let Some(not_member) = Self::if_not_member(node) {
            return not_member;
        }
        let local_id = &node.id;
        let leader = node.leader.clone();
        let message = match (&leader, node.error.as_ref().or(node.no_leader.as_ref())) {
            // Even the leader can reject a request with `EPERM`. Keep the original message in that
            // case, since "not the leader" would be wrong.
            (Some(leader), _) if leader == local_id => status.message().to_owned(),
            (Some(leader), _) => format!("{local_id} is not the leader; the leader is {leader}"),
            (None, Some(reason)) if node.error.is_some() => {
                format!("{local_id} has failed: {}", reason.message())
            }
            (None, Some(reason)) => format!("{local_id} is not the leader: {}", reason.message()),
            (None, None) => format!("{local_id} is not the leader, and no leader is known"),
        };
        Self::NotLeader { leader, status, message: message.into() }
    }

    /// Returns `NotMember` if the node is not in its configuration and has no leader, so that
    /// callers fail immediately instead of waiting for an election.
    pub(crate) fn if_not_member(node: &NodeStatus) -> Option<Self> {
        let local_id = &node.id;
        let conf = &node.conf;
        let may_be_member =
            node.leader.is_some() || conf.contains(local_id) || conf.is_learner(local_id);
        if may_be_member || !node.role.is_active() {
            return None;
        }
        let message = if conf.is_empty() {
            format!("{local_id} is not a member of any group yet; a leader must add it")
        } else {
            format!("{local_id} is not a member of group {}; the members are {conf}", node.group)
        };
        let status = Status::new(RaftError::EPERM, message);
        Some(Self::NotMember { members: conf.clone(), status })
    }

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
            | Self::Failed(status) => status,
        }
    }

    pub(crate) fn request_id_reused(index: LogIndex) -> Self {
        let message = format!(
            "request ID already used for a different command at index {index}; each command needs \
             its own ID"
        );
        Self::RequestIdReused { index, status: Status::new(RaftError::EINVAL, message) }
    }

    pub(crate) fn shutting_down() -> Self {
        Self::ShuttingDown(Status::new(RaftError::ENODESHUTDOWN, NODE_SHUT_DOWN))
    }

    /// Returns a suitable HTTP status code: 400 for `Invalid` and `RequestIdReused`, 413 for
    /// `TooLarge`, and otherwise 503, which the client may retry.
    pub const fn http_status(&self) -> u16 {
        match self {
            Self::Invalid(_) | Self::RequestIdReused { .. } => 400,
            Self::TooLarge(_) => 413,
            _ => 503,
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
            Self::NotLeader { message, status, .. } => write!(f, "{message} ({})", status.error()),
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

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn message_describes_node_state_and_ends_with_code() {
        let mut node = NodeStatus::new("g".parse().unwrap(), "a:1".parse().unwrap());
        node.role = crate::node_status::Role::Follower;
        let describe = |node: &NodeStatus| {
            Rejection::new(Status::new(RaftError::EPERM, "Is not leader."), node).to_string()
        };
        let not_added = "a:1 is not a member of any group yet; a leader must add it";
        assert_eq!(describe(&node), format!("{not_added} (EPERM)"));
        node.conf = "b:1,c:1".parse().unwrap();
        assert_eq!(
            describe(&node),
            "a:1 is not a member of group g; the members are b:1,c:1 (EPERM)"
        );
        node.conf = "a:1,b:1".parse().unwrap();
        assert_eq!(describe(&node), "a:1 is not the leader, and no leader is known (EPERM)");
        node.no_leader = Some(Status::new(RaftError::EAGAIN, "rejected the leader b:1"));
        assert_eq!(describe(&node), "a:1 is not the leader: rejected the leader b:1 (EPERM)");
        node.error = Some(Status::new(RaftError::EIO, "bad disk"));
        assert_eq!(describe(&node), "a:1 has failed: bad disk (EPERM)");
        node.leader = Some("b:1".parse().unwrap());
        assert_eq!(describe(&node), "a:1 is not the leader; the leader is b:1 (EPERM)");
        node.leader = Some("a:1".parse().unwrap());
        assert_eq!(describe(&node), "Is not leader. (EPERM)");
    }

    #[test]
    fn http_status_is_retryable_unless_request_is_invalid() {
        let status = |error| {
            let node = NodeStatus::new("g".parse().unwrap(), "a:1".parse().unwrap());
            Rejection::new(Status::new(error, ""), &node).http_status()
        };
        assert_eq!(
            [RaftError::EINVAL, RaftError::EBUSY, RaftError::EPERM].map(status),
            [400, 503, 503]
        );
    }

    #[test]
    fn maps_errors_to_http_status() {
        let unknown = |error| Error::Unknown(Status::new(error, ""));
        let errors = [RaftError::EINTERNAL, RaftError::ESTALE, RaftError::ETIMEDOUT].map(unknown);
        assert_eq!(errors.map(|error| error.http_status()), [504, 409, 504]);
        assert_eq!(Error::from(Rejection::request_id_reused(LogIndex(1))).http_status(), 400);
        let evicted = Error::reply_evicted(LogIndex(1));
        assert_eq!(evicted.http_status(), 500);
        let status = crate::worker::fsm::replaced_by_snapshot_status();
        assert_eq!(Error::Unknown(status).http_status(), 504, "a retry can succeed");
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
