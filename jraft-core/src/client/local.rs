//! Serves a client's requests without an RPC if its own runtime has a member of the group.

use std::time::Duration;

use jraft_spi::env::BoxFuture;
use jraft_spi::rpc::{Replier, RpcError, UserMessage, UserRequest};
use jraft_spi::{Endpoint, GroupId};

use crate::node::Node;
use crate::service::Runtime;

/// The members of one group in a client's runtime.
pub(super) struct LocalMembers {
    pub(super) runtime: Runtime,
    pub(super) group: GroupId,
}

impl LocalMembers {
    /// Returns the address of a member that serves clients, and is ready.
    pub(super) fn ready_member(&self) -> Option<Endpoint> {
        let nodes = self.runtime.nodes_of(&self.group);
        nodes.into_iter().find(serves_calls).map(|node| node.id().endpoint().clone())
    }

    /// Passes a request to the member at `to`. Returns `None` if that is not a local member.
    pub(super) fn invoke(
        &self,
        to: &Endpoint,
        request: &UserMessage,
        timeout: Duration,
    ) -> Option<BoxFuture<'static, Result<UserMessage, RpcError>>> {
        let nodes = self.runtime.nodes_of(&self.group);
        let node = nodes.iter().find(|node| node.id().endpoint() == to)?.inner();
        let server = node.client_server.lock().as_ref()?.upgrade()?;

        // The access check and the ownership of sessions must not depend on the path of a request.
        let identity = self.runtime.own_identity();
        let (reply, response) = Replier::channel();
        server.handle(UserRequest::new(request.body.clone()).with_identity(identity), reply);

        let to = to.clone();
        let timer = node.env.sleep(timeout);
        Some(Box::pin(async move {
            tokio::select! {
                biased;
                response = response => response.map_err(RpcError::Remote),
                () = timer => Err(RpcError::TimedOut { to, after: timeout }),
            }
        }))
    }
}

/// Returns whether `node` serves clients, and is ready.
fn serves_calls(node: &Node) -> bool {
    let node = node.inner();
    node.client_server.lock().is_some()
        && node.with_state(|state| state.is_healthy(node.env.clock.now()))
}
