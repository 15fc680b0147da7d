//! An in-process transport.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use jraft_spi::env::{BoxFuture, Env, ready};
use jraft_spi::message::{RaftRequest, RaftResponse};
use jraft_spi::rpc::{
    RaftClientService, RaftRpcFactory, RaftServerService, Replier, RpcError, RpcListener,
    UserMessage, UserProcessors, UserRequest,
};
use jraft_spi::{Endpoint, RaftError, Status};

use crate::sync::RwLock;
use crate::sync::atomic::{AtomicBool, Ordering};

/// An in-process network that passes RPCs between nodes without serializing them.
///
/// Pass it to [`RuntimeBuilder::in_memory`](crate::RuntimeBuilder::in_memory). Clones refer to the
/// same network.
#[derive(Clone, Default)]
pub struct Network(Arc<RwLock<BTreeMap<Endpoint, Server>>>);

#[derive(Clone)]
struct Server {
    raft: Arc<dyn RaftServerService>,
    user: Arc<dyn UserProcessors>,
}

impl std::fmt::Debug for Network {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "Network of {} endpoints", self.0.read().len())
    }
}

impl Network {
    /// Creates a network with no endpoints.
    pub fn new() -> Self {
        Self::default()
    }

    /// Returns a transport that uses this network.
    pub(crate) fn factory(&self, env: &Env) -> Arc<dyn RaftRpcFactory> {
        Arc::new(Factory { network: self.clone(), env: env.clone() })
    }

    fn find_server(&self, to: &Endpoint) -> Result<Server, RpcError> {
        let not_connected =
            || RpcError::NotConnected { to: to.clone(), reason: "no server is listening".into() };
        self.0.read().get(to).cloned().ok_or_else(not_connected)
    }
}

struct Factory {
    network: Network,
    env: Env,
}

impl RaftRpcFactory for Factory {
    fn client(&self) -> Arc<dyn RaftClientService> {
        Arc::new(Client { network: self.network.clone(), env: self.env.clone() })
    }

    fn listen(
        &self,
        endpoint: &Endpoint,
        raft: Arc<dyn RaftServerService>,
        user: Arc<dyn UserProcessors>,
    ) -> BoxFuture<'static, Result<Box<dyn RpcListener>, RpcError>> {
        let network = self.network.clone();
        let endpoint = endpoint.clone();
        Box::pin(async move {
            let mut servers = network.0.write();
            if servers.contains_key(&endpoint) {
                return Err(RpcError::Listen { endpoint, reason: "address already in use".into() });
            }
            servers.insert(endpoint.clone(), Server { raft, user });
            drop(servers);
            let is_bound = AtomicBool::new(true);
            Ok(Box::new(Listener { network, endpoint, is_bound }) as Box<dyn RpcListener>)
        })
    }
}

struct Listener {
    network: Network,
    endpoint: Endpoint,
    is_bound: AtomicBool,
}

impl Listener {
    /// Releases the endpoint, but only once, because another listener may have bound it since.
    fn unbind(&self) {
        if self.is_bound.swap(false, Ordering::Relaxed) {
            self.network.0.write().remove(&self.endpoint);
        }
    }
}

impl RpcListener for Listener {
    fn endpoint(&self) -> &Endpoint {
        &self.endpoint
    }

    fn close(&self) -> BoxFuture<'static, ()> {
        self.unbind();
        ready(())
    }
}

impl Drop for Listener {
    fn drop(&mut self) {
        self.unbind();
    }
}

struct Client {
    network: Network,
    env: Env,
}

impl Client {
    /// Waits for `response`, or fails after `timeout`.
    fn with_timeout<T: Send + 'static>(
        &self,
        to: Endpoint,
        timeout: Duration,
        response: BoxFuture<'static, Result<T, Status>>,
    ) -> BoxFuture<'static, Result<T, RpcError>> {
        let timer = self.env.sleep(timeout);
        Box::pin(async move {
            tokio::select! {
                biased;
                response = response => response.map_err(RpcError::Remote),
                () = timer => Err(RpcError::TimedOut { to, after: timeout }),
            }
        })
    }
}

impl RaftClientService for Client {
    fn call(
        &self,
        to: &Endpoint,
        request: RaftRequest,
        timeout: Duration,
    ) -> BoxFuture<'static, Result<RaftResponse, RpcError>> {
        match self.network.find_server(to) {
            Ok(server) => self.with_timeout(to.clone(), timeout, server.raft.handle_async(request)),
            Err(error) => ready(Err(error)),
        }
    }

    fn invoke(
        &self,
        to: &Endpoint,
        request: UserMessage,
        timeout: Duration,
    ) -> BoxFuture<'static, Result<UserMessage, RpcError>> {
        let server = match self.network.find_server(to) {
            Ok(server) => server,
            Err(error) => return ready(Err(error)),
        };
        let Some(processor) = server.user.find(&request.name) else {
            let text = format!("No user processor found for request: {}", request.name);
            let error = RpcError::Remote(Status::new(RaftError::ENOENT, text));
            return ready(Err(error));
        };
        let (reply, response) = Replier::channel();
        processor.handle(UserRequest::new(request.body), reply);
        self.with_timeout(to.clone(), timeout, response)
    }
}
