//! What a node tells a tool of itself. SOFAJRaft has no request for that, so it travels as one of the application, which every port
//! answers: lines of text, each with a name and a value.

use std::fmt::Display;
use std::str::FromStr;
use std::sync::Arc;

use jraft_spi::identity::Access;
use jraft_spi::rpc::{Replier, UserMessage, UserProcessor, UserRequest};
use jraft_spi::{ClusterId, GroupId, LogId, LogIndex, PeerId, RaftError, Status, Term};

use crate::node::{Node, NodeManager};
use crate::node_status::{Halted, NodeStatus, Role};

/// Asks a node for its status.
pub(crate) fn status_request(group: &GroupId, peer: &PeerId) -> UserMessage {
    UserMessage::new(QUESTION, format!("{group} {peer}"))
}

/// Answers for all nodes of a runtime.
pub(in crate::service) struct TellStatus(pub(in crate::service) Arc<NodeManager>);

impl TellStatus {
    fn answer(&self, question: &[u8]) -> Result<UserMessage, Status> {
        let node = find_node(&self.0, std::str::from_utf8(question).unwrap_or_default())?;
        Ok(UserMessage::new(ANSWER, encode(&node.status())))
    }
}

/// The node that a tool names as `GROUP PEER`, if it serves tools.
pub(super) fn find_node(manager: &NodeManager, named: &str) -> Result<Node, Status> {
    let names = named.split_once(' ');
    let names = names.and_then(|(group, peer)| Some((group.parse().ok()?, peer.parse().ok()?)));
    let Some((group, peer)) = names else {
        return Err(Status::new(RaftError::EINVAL, "a node is named as GROUP PEER"));
    };
    let Some(node) = manager.get(&group, &peer) else {
        let text = format!("Fail to find node {peer} in group {group}");
        return Err(Status::new(RaftError::ENOENT, text));
    };
    node.allow_tools()?;
    Ok(node)
}

impl UserProcessor for TellStatus {
    fn request_name(&self) -> &str {
        QUESTION
    }

    fn access(&self) -> Access {
        Access::MemberOrAdmin
    }

    fn handle(&self, request: UserRequest, reply: Replier) {
        reply.send(self.answer(&request.body));
    }
}

fn encode(status: &NodeStatus) -> String {
    let mut text = String::new();
    let mut line = |name: &str, value: &dyn Display| {
        // A value may not begin a line of its own.
        let value = value.to_string().replace('\n', " ");
        text.push_str(&format!("{name} {value}\n"));
    };
    line("role", &status.role);
    line("term", &status.term);
    status.leader.iter().for_each(|leader| line("leader", leader));
    line("conf", &status.conf);
    line("lineage", &format!("{} {}", status.cluster_id.current, status.cluster_id.parent));
    line("last_log_index", &status.last_log.index);
    line("last_log_term", &status.last_log.term);
    line("committed", &status.committed);
    line("applied", &status.applied);
    line("snapshot_index", &status.snapshot.index);
    line("snapshot_term", &status.snapshot.term);
    status.error.iter().for_each(|error| line("error", &error.message()));
    status.halted.iter().for_each(|halted| {
        line("halted", &format!("{} {}", halted.at, halted.why.message()));
    });
    status.disk_full.iter().for_each(|full| line("disk_full", &full.message()));
    status.restoring.iter().for_each(|peer| line("restoring", peer));
    status.no_leader.iter().for_each(|why| line("no_leader", &why.message()));
    text
}

/// Reads an answer. Lines that a later version may add are skipped.
///
/// # Errors
/// What makes no status.
pub(crate) fn read_status(
    group: &GroupId,
    peer: &PeerId,
    body: &[u8],
) -> Result<NodeStatus, String> {
    let text = std::str::from_utf8(body).map_err(|_| "a status that is no text".to_owned())?;
    let mut status = NodeStatus::new(group.clone(), peer.clone());
    let mut last = LogId::NONE;
    let mut snapshot = LogId::NONE;
    for line in text.lines() {
        let Some((name, value)) = line.split_once(' ') else { continue };
        match name {
            "role" => status.role = role(value)?,
            "term" => status.term = Term(parse(name, value)?),
            "leader" => status.leader = Some(parse(name, value)?),
            "conf" if value.is_empty() => {}
            "conf" => status.conf = parse(name, value)?,
            "lineage" => status.cluster_id = cluster_id(value)?,
            "last_log_index" => last.index = LogIndex(parse(name, value)?),
            "last_log_term" => last.term = Term(parse(name, value)?),
            "committed" => status.committed = LogIndex(parse(name, value)?),
            "applied" => status.applied = LogIndex(parse(name, value)?),
            "snapshot_index" => snapshot.index = LogIndex(parse(name, value)?),
            "snapshot_term" => snapshot.term = Term(parse(name, value)?),
            "error" => status.error = Some(Status::new(RaftError::EBADNODE, value)),
            "halted" => status.halted = Some(halted(value)?),
            "disk_full" => status.disk_full = Some(Status::new(RaftError::EBUSY, value)),
            "restoring" => status.restoring.push(parse(name, value)?),
            "no_leader" => status.no_leader = Some(Status::new(RaftError::EAGAIN, value)),
            _ => {}
        }
    }
    (status.last_log, status.snapshot) = (last, snapshot);
    Ok(status)
}

fn parse<T: FromStr>(name: &str, value: &str) -> Result<T, String> {
    value.parse().map_err(|_| format!("a status with a bad {name}"))
}

fn cluster_id(value: &str) -> Result<ClusterId, String> {
    let (own, parent) = value.split_once(' ').unwrap_or_default();
    Ok(ClusterId { current: parse("lineage", own)?, parent: parse("lineage", parent)? })
}

fn halted(value: &str) -> Result<Halted, String> {
    let (at, why) = value.split_once(' ').unwrap_or_default();
    Ok(Halted::new(LogIndex(parse("halted", at)?), Status::new(RaftError::ESTATEMACHINE, why)))
}

fn role(value: &str) -> Result<Role, String> {
    let found = ROLES.into_iter().find(|role| role.to_string() == value);
    found.ok_or_else(|| "a status with a bad role".to_owned())
}

const ROLES: [Role; 8] = [
    Role::Leader,
    Role::Transferring,
    Role::Candidate,
    Role::Follower,
    Role::Error,
    Role::Uninitialized,
    Role::Shutting,
    Role::Shutdown,
];

const QUESTION: &str = "jraft.NodeStatus";
const ANSWER: &str = "jraft.NodeStatusAnswer";

#[cfg(test)]
#[cfg(not(feature = "shuttle"))]
mod tests {
    use super::*;

    #[test]
    fn a_status_reads_as_it_was_written_and_anything_else_is_refused() {
        let (group, peer): (GroupId, PeerId) = ("g".parse().unwrap(), "a:1".parse().unwrap());
        let mut status = NodeStatus::new(group.clone(), peer.clone());
        assert_eq!(read_status(&group, &peer, encode(&status).as_bytes()).unwrap(), status);
        status.role = Role::Error;
        status.leader = Some("b:1::7".parse().unwrap());
        status.conf = "a:1,b:1::7,c:1/learner".parse().unwrap();
        status.cluster_id = ClusterId { current: u64::MAX, parent: 5 };
        status.last_log = LogId::new(LogIndex(7), Term(3));
        status.error = Some(Status::new(RaftError::EBADNODE, "two lines"));
        let why = Status::new(RaftError::ESTATEMACHINE, "it cannot read it");
        status.halted = Some(Halted::new(LogIndex(5), why));
        assert_eq!(read_status(&group, &peer, encode(&status).as_bytes()).unwrap(), status);
        let mut odd = encode(&status).replace("two lines", "two\nterm x");
        odd.push_str("later 5\n\n");
        assert!(read_status(&group, &peer, odd.as_bytes()).unwrap_err().contains("bad term"));
        for bad in [
            &b"\xff"[..],
            b"role king",
            b"term -1",
            b"leader nobody",
            b"lineage 7",
            b"conf a:1,,",
            b"halted x y",
        ] {
            assert!(read_status(&group, &peer, bad).is_err());
        }
    }
}
