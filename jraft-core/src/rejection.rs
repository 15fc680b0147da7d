//! Creates a [`Rejection`] from a SOFAJRaft error code, and from what is known about the node.

use std::fmt::Display;

use jraft_consensus::{NodeStatus, Rejection};
use jraft_spi::{LogIndex, RaftError, Status};

/// The error message for calls after shutdown. It names a common mistake: a handle does not keep
/// its node alive, so an application that keeps only `start(..).await?.handle().clone()` drops the
/// service and thereby shuts the node down.
pub(crate) const NODE_SHUT_DOWN: &str =
    "the node has shut down; was its `RaftGroupService` dropped?";

/// SOFAJRaft's message for a `GetLeader` request that a member cannot answer.
pub(crate) const UNKNOWN_LEADER: &str = "Unknown leader";

/// Classifies an error of the local node. Uses `node` to name the leader or the members.
pub(crate) fn from_local_status(status: Status, node: &NodeStatus) -> Rejection {
    match status.error() {
        RaftError::EPERM => without_leadership(status, node),
        _ => from_code(status),
    }
}

/// Classifies an error of a remote node, whose state is not known here.
pub(crate) fn from_remote_status(status: Status) -> Rejection {
    match status.error() {
        RaftError::EPERM | RaftError::EAGAIN => {
            Rejection::NotLeader { leader: None, message: status.message().into(), status }
        }
        _ => from_code(status),
    }
}

pub(crate) fn from_code(status: Status) -> Rejection {
    match status.error() {
        RaftError::EBUSY => Rejection::Busy(status),
        RaftError::ENOSPC => Rejection::NoSpace(status),
        RaftError::EINVAL | RaftError::EVERSION => Rejection::Invalid(status),
        RaftError::ENODESHUTDOWN | RaftError::ESHUTDOWN => Rejection::ShuttingDown(status),
        RaftError::ETIMEDOUT => Rejection::Timeout(status),
        _ => Rejection::Failed(status),
    }
}

/// Returns `NotMember` or `NotLeader`, according to the state of `node`.
pub(crate) fn without_leadership(status: Status, node: &NodeStatus) -> Rejection {
    if let Some(not_member) = if_not_member(node) {
        return not_member;
    }
    let local_id = &node.id;
    let leader = node.leader.clone();
    let message = match (&leader, &node.error, &node.no_leader) {
        // Even the leader can reject a request with `EPERM`. Keep the original message in that
        // case, since "not the leader" would be wrong.
        (Some(leader), _, _) if leader == local_id => status.message().to_owned(),
        (Some(leader), _, _) => format!("{local_id} is not the leader; the leader is {leader}"),
        (None, Some(error), _) => format!("{local_id} has failed: {}", error.message()),
        (None, None, Some(reason)) => format!("{local_id} is not the leader: {}", reason.message()),
        (None, None, None) => format!("{local_id} is not the leader, and no leader is known"),
    };
    Rejection::NotLeader { leader, status, message: message.into() }
}

/// Returns `NotMember` if the node is not in its configuration and has no leader, so that
/// callers fail immediately instead of waiting for an election.
pub(crate) fn if_not_member(node: &NodeStatus) -> Option<Rejection> {
    let local_id = &node.id;
    let conf = &node.conf;
    let may_be_member =
        node.leader.is_some() || conf.contains(local_id) || conf.is_learner(local_id);
    if may_be_member || !node.role.is_active() {
        return None;
    }
    let message = if conf.is_empty() {
        format!(
            "{local_id} is not a member of any group yet: create the group with `jraft-admin \
             init`, or wait until this node has joined or is added"
        )
    } else {
        format!("{local_id} is not a member of group {}; the members are {conf}", node.group)
    };
    let status = Status::new(RaftError::EPERM, message);
    Some(Rejection::NotMember { members: conf.clone(), status })
}

pub(crate) fn request_id_reused(index: LogIndex) -> Rejection {
    let message = format!(
        "request ID already used for a different command at index {index}; each command needs \
         its own ID"
    );
    Rejection::RequestIdReused { index, status: Status::new(RaftError::EINVAL, message) }
}

/// Returns the rejection of a command by `caller`, a member or a client, because the `pending`
/// commands before it will take too long.
pub(crate) fn overloaded(caller: impl Display, pending: usize) -> Rejection {
    let message = format!(
        "the group is overloaded, so this attempt changed nothing: {caller} already has {pending} \
         pending commands"
    );
    Rejection::Busy(Status::new(RaftError::EBUSY, message))
}

pub(crate) fn shutting_down() -> Rejection {
    Rejection::ShuttingDown(Status::new(RaftError::ENODESHUTDOWN, NODE_SHUT_DOWN))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn message_describes_node_state() {
        let mut node = NodeStatus::new("g".parse().unwrap(), "a:1".parse().unwrap());
        node.role = jraft_consensus::Role::Follower;
        let describe = |node: &NodeStatus| {
            from_local_status(Status::new(RaftError::EPERM, "Is not leader."), node).to_string()
        };
        assert!(describe(&node).starts_with("a:1 is not a member of any group yet: create"));
        node.conf = "b:1,c:1".parse().unwrap();
        assert_eq!(describe(&node), "a:1 is not a member of group g; the members are b:1,c:1");
        node.conf = "a:1,b:1".parse().unwrap();
        assert_eq!(describe(&node), "a:1 is not the leader, and no leader is known");
        node.no_leader = Some(Status::new(RaftError::EAGAIN, "rejected the leader b:1"));
        assert_eq!(describe(&node), "a:1 is not the leader: rejected the leader b:1");
        node.error = Some(Status::new(RaftError::EIO, "bad disk"));
        assert_eq!(describe(&node), "a:1 has failed: bad disk");
        node.leader = Some("b:1".parse().unwrap());
        assert_eq!(describe(&node), "a:1 is not the leader; the leader is b:1");
        node.leader = Some("a:1".parse().unwrap());
        assert_eq!(describe(&node), "Is not leader.");
    }

    #[test]
    fn http_status_is_retryable_unless_request_is_invalid_or_denied() {
        let status = |error| {
            let node = NodeStatus::new("g".parse().unwrap(), "a:1".parse().unwrap());
            from_local_status(Status::new(error, ""), &node).http_status()
        };
        assert_eq!(
            [RaftError::EINVAL, RaftError::EBUSY, RaftError::EPERM, RaftError::EACCES].map(status),
            [400, 503, 503, 403]
        );
    }
}
