//! Serves the admin RPCs that query one node.

use std::sync::Arc;

use jraft_spi::identity::Access;
use jraft_spi::rpc::{Replier, UserMessage, UserProcessor, UserRequest};
use jraft_spi::{GroupId, PeerId, RaftError, Status};
use serde::{Deserialize, Serialize};

use super::codec::{MAX_BODY_BYTES, MAX_REQUEST_BYTES, decode, encode};
use crate::explain::Record;
use crate::node::{Node, NodeManager};

/// The name of the RPC that returns the node's [`NodeReport`](crate::report::NodeReport).
pub(crate) const REPORT_RPC: &str = "jraft.Report";
/// The name of the RPC that returns the node's flight recorder data, as a `Vec<Record>`.
pub(crate) const RECORDS_RPC: &str = "jraft.Records";
/// The name of the RPC that returns the node's wall clock, as a `u64` of milliseconds since the
/// Unix epoch.
pub(crate) const CLOCK_RPC: &str = "jraft.Clock";

/// The request body. It names the node to query, because several nodes can share a listener.
#[derive(Serialize, Deserialize)]
pub(crate) struct Target {
    pub(crate) group: GroupId,
    pub(crate) peer: PeerId,
}

/// Returns the processors that every listener registers.
pub(in crate::service) fn admin_processors(
    manager: &Arc<NodeManager>,
) -> [Arc<dyn UserProcessor>; 3] {
    [
        processor(REPORT_RPC, manager, Node::report),
        processor(RECORDS_RPC, manager, newest_records),
        processor(CLOCK_RPC, manager, |node| node.inner().env.wall_ms()),
    ]
}

fn processor<T: Serialize + 'static>(
    name: &'static str,
    manager: &Arc<NodeManager>,
    query: fn(&Node) -> T,
) -> Arc<dyn UserProcessor> {
    Arc::new(QueryProcessor { name, manager: Arc::clone(manager), query })
}

/// Serves one RPC for all nodes of a runtime.
struct QueryProcessor<T> {
    name: &'static str,
    manager: Arc<NodeManager>,
    query: fn(&Node) -> T,
}

impl<T: Serialize> QueryProcessor<T> {
    fn respond(&self, body: &[u8]) -> Result<UserMessage, Status> {
        let Target { group, peer } = decode(body)?;
        let node = self.manager.get(&group, &peer).ok_or_else(|| {
            Status::new(RaftError::ENOENT, format!("Fail to find node {peer} in group {group}"))
        })?;
        node.check_cli_enabled()?;
        encode(self.name, &(self.query)(&node))
    }
}

impl<T: Serialize + 'static> UserProcessor for QueryProcessor<T> {
    fn request_name(&self) -> &str {
        self.name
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

/// Returns the newest records of the node's flight recorder, omitting older ones until the rest fit
/// into a response.
fn newest_records(node: &Node) -> Vec<Record> {
    let mut records = node.recorder();
    while encode(RECORDS_RPC, &records).is_ok_and(|response| response.body.len() > MAX_BODY_BYTES) {
        records.drain(..records.len().div_ceil(2));
    }
    records
}
