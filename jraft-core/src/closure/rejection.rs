//! `Rejection`: why a node did not do what it was asked for.

use std::fmt;

use jraft_spi::{Configuration, PeerId, RaftError, Status};

use crate::node_status::NodeStatus;

/// Why a call was refused. Nothing happened, so it may be repeated, where and when this says.
///
/// It prints a sentence, with the code of SOFAJRaft behind it. The [`Status`] inside has the code and the words of SOFAJRaft.
///
/// `Debug` writes the same sentence: a `main` that returns a refusal prints it so.
#[non_exhaustive]
#[derive(Clone, PartialEq)]
pub enum Rejection {
    /// This node does not lead: ask the leader.
    NotLeader {
        /// The leader that this node knows.
        leader: Option<PeerId>,
        /// Why.
        status: Status,
        /// The same as a sentence.
        message: Box<str>,
    },
    /// This node belongs to no group: it was removed, or waits until it is added. Ask a member.
    NotMember {
        /// The members, as far as this node knows: perhaps none.
        members: Configuration,
        /// Why.
        status: Status,
    },
    /// Not now: a queue or a disk is full, or leadership is being handed over. Try again soon.
    Busy(Status),
    /// The payload is larger than a frame may be.
    TooLarge(Status),
    /// The request is wrong: to repeat it does not help.
    Invalid(Status),
    /// This node shuts down: ask another one.
    ShuttingDown(Status),
    /// It did not happen in time.
    Timeout(Status),
    /// This node, or the one that it asked, has failed, or its state machine has halted.
    Failed(Status),
}

/// What callers hear after the end of their node. A handle does not keep it alive, so `start(..).await?.handle().clone()` ends it at once.
pub(crate) const NODE_SHUT_DOWN: &str = "the node has shut down. Was its `RaftGroupService` dropped?";

impl Rejection {
    /// As a status says it, and the node that refuses.
    pub(crate) fn new(status: Status, node: &NodeStatus) -> Self {
        match status.error() {
            RaftError::EPERM => {
                Self::not_member(node).unwrap_or_else(|| Self::not_leader(status, node))
            }
            _ => Self::from_code(status),
        }
    }

    /// Classifies an error of a remote node, whose state is not known here.
    pub(crate) fn remote(status: Status) -> Self {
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
        let me = &node.id;
        let leader = node.leader.clone();
        let message = match (&leader, node.error.as_ref().or(node.no_leader.as_ref())) {
            // It leads, but not as the caller wants it.
            (Some(leader), _) if leader == me => status.message().to_owned(),
            (Some(leader), _) => format!("{me} does not lead; {leader} does"),
            (None, Some(reason)) if node.error.is_some() => {
                format!("{me} has failed: {}", reason.message())
            }
            (None, Some(reason)) => format!("{me} has had {}", reason.message()),
            (None, None) => format!("{me} knows no leader"),
        };
        Self::NotLeader { leader, status, message: message.into() }
    }

    /// What a node says to everything if it belongs to no group, so that its callers need not wait for a leader.
    pub(crate) fn not_member(node: &NodeStatus) -> Option<Self> {
        let me = &node.id;
        let conf = &node.conf;
        let is_member = node.leader.is_some() || conf.contains(me) || conf.is_learner(me);
        if is_member || !node.role.is_active() {
            return None;
        }
        let message = if conf.is_empty() {
            format!("{me} is no member of a group yet: it waits until the leader of one adds it")
        } else {
            format!("{me} is no member of {}; the members are {conf}", node.group)
        };
        let status = Status::new(RaftError::EPERM, message);
        Some(Self::NotMember { members: conf.clone(), status })
    }

    /// The code of SOFAJRaft, and mostly its words.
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

    /// What an HTTP service answers: 400 if the request is wrong, 413 if it is too large, and otherwise 503. Then its client may repeat it.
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
        let not_added = "a:1 is no member of a group yet: it waits until the leader of one adds it";
        assert_eq!(describe(&node), format!("{not_added} (EPERM)"));
        node.conf = "b:1,c:1".parse().unwrap();
        assert_eq!(describe(&node), "a:1 is no member of g; the members are b:1,c:1 (EPERM)");
        node.conf = "a:1,b:1".parse().unwrap();
        assert_eq!(describe(&node), "a:1 knows no leader (EPERM)");
        node.no_leader = Some(Status::new(RaftError::EAGAIN, "no leader for 3 timeouts"));
        assert_eq!(describe(&node), "a:1 has had no leader for 3 timeouts (EPERM)");
        node.error = Some(Status::new(RaftError::EIO, "bad disk"));
        assert_eq!(describe(&node), "a:1 has failed: bad disk (EPERM)");
        node.leader = Some("b:1".parse().unwrap());
        assert_eq!(describe(&node), "a:1 does not lead; b:1 does (EPERM)");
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
