//! Serves the admin RPC that lists the groups on a port, one page at a time.

use std::collections::BTreeMap;
use std::ops::Bound;

use jraft_spi::identity::Access;
use jraft_spi::rpc::{Replier, UserMessage, UserProcessor, UserRequest};
use jraft_spi::{GroupId, PeerId, Status};
use serde::{Deserialize, Serialize};

use super::codec::{MAX_BODY_BYTES, MAX_REQUEST_BYTES, decode, encode};
use crate::group_summary::GroupSummary;
use crate::node::Node;
use crate::sync::Mutex;

/// The name of the RPC that takes a [`PageRequest`] and returns a [`Page`].
pub(crate) const LIST_GROUPS_RPC: &str = "jraft.ListGroups";
/// The maximum number of nodes in a page. It limits how long one request occupies the event loop.
const MAX_PAGE_NODES: usize = 256;

/// Identifies a node, and defines the order of a listing.
pub(crate) type NodeKey = (GroupId, PeerId);

#[derive(Serialize, Deserialize)]
pub(crate) struct PageRequest {
    /// The last node of the previous page.
    pub(crate) after: Option<NodeKey>,
}

#[derive(Serialize, Deserialize)]
pub(crate) struct Page {
    pub(crate) nodes: Vec<GroupSummary>,
    pub(crate) has_more: bool,
    /// The number of nodes on the port that no page lists, because they have `disable_cli`.
    pub(crate) hidden: usize,
}

/// The nodes that use one listener.
#[derive(Default)]
pub(in crate::service) struct PortNodes(Mutex<BTreeMap<NodeKey, Node>>);

impl PortNodes {
    pub(in crate::service) fn add(&self, node: &Node) {
        self.0.lock().insert(key(node), node.clone());
    }

    /// Removes `node`, but not a newer node with the same ID that started while `node` stopped.
    pub(in crate::service) fn remove(&self, node: &Node) {
        let (mut nodes, key) = (self.0.lock(), key(node));
        if nodes.get(&key).is_some_and(|added| std::sync::Arc::ptr_eq(added.inner(), node.inner()))
        {
            nodes.remove(&key);
        }
    }

    fn respond(&self, body: &[u8]) -> Result<UserMessage, Status> {
        let PageRequest { after } = decode(body)?;
        let range = (after.map_or(Bound::Unbounded, Bound::Excluded), Bound::Unbounded);
        let all = self.0.lock();
        let is_listed = |node: &&Node| !node.options().disable_cli;
        let hidden = all.values().filter(|node| !is_listed(node)).count();
        // An empty list would mean that the process runs no groups.
        if hidden == all.len() {
            all.values().try_for_each(Node::check_cli_enabled)?;
        }
        let listed = all.range(range).map(|(_, node)| node).filter(is_listed);
        let nodes: Vec<Node> = listed.take(MAX_PAGE_NODES + 1).cloned().collect();
        drop(all);
        let mut page = Page {
            nodes: nodes.iter().take(MAX_PAGE_NODES).map(Node::summary).collect(),
            has_more: nodes.len() > MAX_PAGE_NODES,
            hidden,
        };
        loop {
            let response = encode(LIST_GROUPS_RPC, &page)?;
            if response.body.len() <= MAX_BODY_BYTES || page.nodes.len() == 1 {
                return Ok(response);
            }
            page.nodes.truncate(page.nodes.len() / 2);
            page.has_more = true;
        }
    }
}

fn key(node: &Node) -> NodeKey {
    (node.group().clone(), node.id().clone())
}

impl UserProcessor for PortNodes {
    fn request_name(&self) -> &str {
        LIST_GROUPS_RPC
    }

    fn access(&self) -> Access {
        Access::MemberOrAdmin
    }

    fn max_body_bytes(&self) -> usize {
        MAX_REQUEST_BYTES
    }

    fn handle(&self, request: UserRequest, reply: Replier) {
        reply.send(self.respond(&request.body));
    }
}
