//! The error for requests that had no effect.

use std::fmt;

use jraft_spi::{Configuration, PeerId, RaftError, Status};

use crate::node_status::NodeStatus;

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
    /// The payload does not fit into one RPC frame (option `max_frame_bytes`).
    TooLarge(Status),
    /// The request is invalid. A retry would fail too.
    Invalid(Status),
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
            RaftError::EPERM => {
                Self::if_not_member(node).unwrap_or_else(|| Self::not_leader(status, node))
            }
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

    fn from_code(status: Status) -> Self {
        match status.error() {
            RaftError::EBUSY => Self::Busy(status),
            RaftError::EINVAL => Self::Invalid(status),
            RaftError::ENODESHUTDOWN | RaftError::ESHUTDOWN => Self::ShuttingDown(status),
            RaftError::ETIMEDOUT => Self::Timeout(status),
            _ => Self::Failed(status),
        }
    }

    fn not_leader(status: Status, node: &NodeStatus) -> Self {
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
            | Self::Busy(status)
            | Self::TooLarge(status)
            | Self::Invalid(status)
            | Self::ShuttingDown(status)
            | Self::Timeout(status)
            | Self::Failed(status) => status,
        }
    }

    pub(crate) fn shutting_down() -> Self {
        Self::ShuttingDown(Status::new(RaftError::ENODESHUTDOWN, NODE_SHUT_DOWN))
    }

    /// Returns a suitable HTTP status code: 400 for `Invalid`, 413 for `TooLarge`, and otherwise
    /// 503, which the client may retry.
    pub const fn http_status(&self) -> u16 {
        match self {
            Self::Invalid(_) => 400,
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
}
