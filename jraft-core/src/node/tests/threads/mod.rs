//! Concurrency tests, run with the `shuttle` scheduler, of the parts of a node that other threads
//! access: the proposal queue, the published status (`view`), startup and shutdown.

mod lifecycle;
mod proposal_queue;
mod view;

use std::sync::Arc;
use std::time::Duration;

use jraft_spi::env::{BoxFuture, ready};
use jraft_spi::message::{RaftRequest, RaftResponse};
use jraft_spi::rpc::{RaftClientService, RpcError, UserMessage};
use jraft_spi::{Endpoint, NodeId};

/// A client whose calls all fail.
struct UnreachableClient;

impl RaftClientService for UnreachableClient {
    fn call(
        &self,
        to: &Endpoint,
        _: RaftRequest,
        _: Duration,
    ) -> BoxFuture<'static, Result<RaftResponse, RpcError>> {
        ready(Err(RpcError::NotConnected { to: to.clone(), reason: "unreachable".into() }))
    }

    fn invoke(
        &self,
        to: &Endpoint,
        _: UserMessage,
        _: Duration,
    ) -> BoxFuture<'static, Result<UserMessage, RpcError>> {
        ready(Err(RpcError::NotConnected { to: to.clone(), reason: "unreachable".into() }))
    }
}

fn unreachable_client() -> Arc<dyn RaftClientService> {
    Arc::new(UnreachableClient)
}

fn id() -> NodeId {
    NodeId::new("g".parse().unwrap(), "a:1".parse().unwrap())
}
