//! The client's network interface. Tests implement it without sockets.

use std::time::Duration;

use jraft_core::env::BoxFuture;
use jraft_core::members::Endpoint;
use jraft_core::rpc::{RpcError, UserClient, UserMessage};

/// A request-response transport.
pub trait Transport: Send + Sync + 'static {
    /// Sends `request` to the endpoint `to`, and waits up to `timeout` for the response.
    fn invoke(
        &self,
        to: Endpoint,
        request: UserMessage,
        timeout: Duration,
    ) -> BoxFuture<'_, Result<UserMessage, RpcError>>;
}

impl Transport for UserClient {
    fn invoke(
        &self,
        to: Endpoint,
        request: UserMessage,
        timeout: Duration,
    ) -> BoxFuture<'_, Result<UserMessage, RpcError>> {
        Box::pin(async move { Self::invoke(self, &to, request, timeout).await })
    }
}
