//! Serves the admin RPC that returns the records of a node's flight recorder.

use std::sync::Arc;

use jraft_spi::identity::Access;
use jraft_spi::rpc::{Replier, UserMessage, UserProcessor, UserRequest};
use jraft_spi::{GroupId, PeerId, Status};
use serde::{Deserialize, Serialize};

use super::codec::{MAX_BODY_BYTES, MAX_REQUEST_BYTES, decode, encode};
use super::find_node;
use crate::explain::Record;
use crate::node::NodeManager;

/// The name of the RPC that takes a [`RecordsRequest`] and returns a [`RecordsResponse`].
pub(crate) const RECORDS_RPC: &str = "jraft.Records";

#[derive(Serialize, Deserialize)]
pub(crate) struct RecordsRequest {
    pub(crate) group: GroupId,
    pub(crate) peer: PeerId,
    /// Omits the records, so that the round trip is short enough to compare the clocks.
    pub(crate) is_clock_only: bool,
}

#[derive(Serialize, Deserialize)]
pub(crate) struct RecordsResponse {
    /// The node's wall clock, in milliseconds since the Unix epoch.
    pub(crate) wall_ms: u64,
    /// The newest records that fit into a response.
    pub(crate) records: Vec<Record>,
}

/// Serves the RPC for all nodes of a runtime.
pub(in crate::service) struct RecordsProcessor(pub(in crate::service) Arc<NodeManager>);

impl RecordsProcessor {
    fn respond(&self, body: &[u8]) -> Result<UserMessage, Status> {
        let RecordsRequest { group, peer, is_clock_only } = decode(body)?;
        let node = find_node(&self.0, &group, &peer)?;
        let records = if is_clock_only { Vec::new() } else { node.recorder() };
        let mut response = RecordsResponse { wall_ms: node.inner().env.wall_ms(), records };
        loop {
            let message = encode(RECORDS_RPC, &response)?;
            if message.body.len() <= MAX_BODY_BYTES {
                return Ok(message);
            }
            response.records.drain(..response.records.len().div_ceil(2));
        }
    }
}

impl UserProcessor for RecordsProcessor {
    fn request_name(&self) -> &str {
        RECORDS_RPC
    }

    fn access(&self) -> Access {
        Access::Monitor
    }

    fn max_body_bytes(&self) -> usize {
        MAX_REQUEST_BYTES
    }

    fn handle(&self, request: UserRequest, reply: Replier) {
        reply.send(self.respond(&request.body));
    }
}
