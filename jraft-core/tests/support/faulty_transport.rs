//! A transport whose calls hang or panic.

use std::sync::Arc;
use std::time::Duration;

use jraft_core::env::{BoxFuture, ready};
use jraft_core::members::Endpoint;
use jraft_spi::message::{RaftRequest, RaftResponse};
use jraft_spi::rpc::{
    RaftClientService, RaftRpcFactory, RaftServerService, RpcError, RpcListener, UserMessage,
    UserProcessors,
};

/// A transport that makes no connections. The variant selects how all its calls behave.
#[derive(Clone, Copy)]
pub(crate) enum FaultyTransport {
    /// Calls never complete.
    Hanging,
    /// Calls panic.
    Panicking,
}

impl FaultyTransport {
    fn outcome<T: Send + 'static>(self) -> BoxFuture<'static, T> {
        match self {
            Self::Hanging => Box::pin(std::future::pending()),
            Self::Panicking => panic!("injected transport panic"),
        }
    }
}

impl RaftRpcFactory for FaultyTransport {
    fn client(&self) -> Arc<dyn RaftClientService> {
        Arc::new(*self)
    }

    fn listen(
        &self,
        endpoint: &Endpoint,
        _: Arc<dyn RaftServerService>,
        _: Arc<dyn UserProcessors>,
    ) -> BoxFuture<'static, Result<Box<dyn RpcListener>, RpcError>> {
        let listener: Box<dyn RpcListener> = Box::new(NullListener(endpoint.clone()));
        ready(Ok(listener))
    }
}

impl RaftClientService for FaultyTransport {
    fn call(
        &self,
        _: &Endpoint,
        _: RaftRequest,
        _: Duration,
    ) -> BoxFuture<'static, Result<RaftResponse, RpcError>> {
        self.outcome()
    }

    fn invoke(
        &self,
        _: &Endpoint,
        _: UserMessage,
        _: Duration,
    ) -> BoxFuture<'static, Result<UserMessage, RpcError>> {
        self.outcome()
    }
}

/// A listener without a socket.
pub(crate) struct NullListener(pub(crate) Endpoint);

impl RpcListener for NullListener {
    fn endpoint(&self) -> &Endpoint {
        &self.0
    }

    fn close(&self) -> BoxFuture<'static, ()> {
        ready(())
    }
}
