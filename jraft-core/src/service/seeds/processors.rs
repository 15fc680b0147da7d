//! The requests with which a group is created and joined, and their processors.

use std::sync::Arc;

use jraft_consensus::membership::join::JoinRequest;
use jraft_spi::identity::Access;
use jraft_spi::rpc::{Replier, UserProcessor, UserRequest};
use jraft_spi::{Configuration, GroupId, PeerId, Status};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

use crate::node::{Node, NodeManager};
use crate::service::admin::codec::{decode, encode};
use crate::service::admin::find_node;

/// The name of the RPC that takes an [`InitRequest`], and returns nothing.
pub(super) const INIT_RPC: &str = "jraft.Init";
/// The name of the RPC that takes a [`JoinRequest`], and returns a `JoinResponse`.
pub(super) const JOIN_RPC: &str = "jraft.Join";
const MAX_REQUEST_BYTES: usize = 64 << 10;

/// A request with the node that it is meant for.
#[derive(Serialize, Deserialize)]
pub(super) struct Addressed<T> {
    pub(super) group: GroupId,
    pub(super) peer: PeerId,
    pub(super) request: T,
}

#[derive(Serialize, Deserialize)]
pub(super) struct InitRequest {
    pub(super) members: Configuration,
    /// The incarnation that the survey has found at the receiver.
    pub(super) incarnation: u64,
}

/// Returns the processors of both RPCs, for all nodes of `manager`.
pub(in crate::service) fn processors(manager: &Arc<NodeManager>) -> [Arc<dyn UserProcessor>; 2] {
    let manager = || Arc::clone(manager);
    [
        Arc::new(Processor {
            name: INIT_RPC,
            access: Access::Admin,
            manager: manager(),
            spawn: init,
        }),
        Arc::new(Processor {
            name: JOIN_RPC,
            access: Access::Member,
            manager: manager(),
            spawn: join,
        }),
    ]
}

fn init(node: Node, InitRequest { members, incarnation }: InitRequest, reply: Replier) {
    node.inner().env.clone().spawn_on_loop("init", async move {
        let result = node.serve_init(members, incarnation).await;
        reply.send(result.map_err(Status::from).and_then(|()| encode(INIT_RPC, &())));
    });
}

fn join(node: Node, request: JoinRequest, reply: Replier) {
    node.inner().env.clone().spawn_on_loop("serve join", async move {
        let result = node.serve_join(&request).await;
        reply.send(result.and_then(|response| encode(JOIN_RPC, &response)));
    });
}

struct Processor<T> {
    name: &'static str,
    access: Access,
    manager: Arc<NodeManager>,
    /// Starts the task that serves a request.
    spawn: fn(Node, T, Replier),
}

impl<T: DeserializeOwned + 'static> UserProcessor for Processor<T> {
    fn request_name(&self) -> &str {
        self.name
    }

    fn access(&self) -> Access {
        self.access
    }

    fn max_body_bytes(&self) -> usize {
        MAX_REQUEST_BYTES
    }

    fn handle(&self, request: UserRequest, reply: Replier) {
        let find = |Addressed { group, peer, request }| {
            Ok((find_node(&self.manager, &group, &peer)?, request))
        };
        match decode(&request.body).and_then(find) {
            Ok((node, request)) => (self.spawn)(node, request, reply),
            Err(error) => reply.send(Err(error)),
        }
    }
}
