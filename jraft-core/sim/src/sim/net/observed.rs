//! A transport wrapper that reports every Raft message to the [`Observer`].

use std::sync::Arc;
use std::time::Duration;

use jraft_core::env::{BoxFuture, Clock, MonoTime};
use jraft_core::members::Endpoint;
use jraft_spi::message::{RaftRequest, RaftResponse};
use jraft_spi::rpc::{
    RaftClientService, RaftRpcFactory, RaftServerService, Replier, RpcError, RpcListener,
    UserMessage, UserProcessors,
};
use parking_lot::Mutex;

use super::sofajraft::{strip_inbound_request, strip_request, strip_response};
use crate::checks::Observation;
use crate::sim::executor::ProcessId;
use crate::sim::fault::foreign_group::ServerRef;
use crate::sim::observer::Observer;
use crate::sim::rng::KeyedRng;

/// How many out of 1,000 calls of `probe_port_closed` falsely report a refused connection.
const FALSE_REFUSALS_PER_MILLE: u64 = 100;
/// Identifies the random stream that decides which probes are falsely refused.
const FALSE_REFUSAL_STREAM: u64 = 78;

/// The transport of one simulated process.
pub struct ObservedTransport {
    /// The underlying transport.
    pub inner: Arc<dyn RaftRpcFactory>,
    /// The observer to which the messages are reported.
    pub observer: Arc<Observer>,
    /// The process that uses this transport.
    pub pid: ProcessId,
    /// The clock of the process.
    pub clock: Arc<dyn Clock>,
    /// Whether to emulate SOFAJRaft by stripping protocol extensions.
    pub is_sofajraft: bool,
    /// Set to the node's request handler when the node starts listening. Fault injection uses it to
    /// deliver requests without the network.
    pub(crate) server: Arc<Mutex<Option<ServerRef>>>,
}

impl RaftRpcFactory for ObservedTransport {
    fn client(&self) -> Arc<dyn RaftClientService> {
        let (observer, pid, is_sofajraft) =
            (Arc::clone(&self.observer), self.pid, self.is_sofajraft);
        let clock = Arc::clone(&self.clock);
        Arc::new(Client { inner: self.inner.client(), clock, observer, pid, is_sofajraft })
    }

    fn listen(
        &self,
        endpoint: &Endpoint,
        raft: Arc<dyn RaftServerService>,
        user: Arc<dyn UserProcessors>,
    ) -> BoxFuture<'static, Result<Box<dyn RpcListener>, RpcError>> {
        let (observer, pid, is_sofajraft) =
            (Arc::clone(&self.observer), self.pid, self.is_sofajraft);
        *self.server.lock() = Some(Arc::downgrade(&raft));
        self.inner.listen(
            endpoint,
            Arc::new(Server { inner: raft, observer, pid, is_sofajraft }),
            user,
        )
    }
}

struct Client {
    inner: Arc<dyn RaftClientService>,
    clock: Arc<dyn Clock>,
    observer: Arc<Observer>,
    pid: ProcessId,
    is_sofajraft: bool,
}

impl RaftClientService for Client {
    fn call(
        &self,
        to: &Endpoint,
        request: RaftRequest,
        timeout: Duration,
    ) -> BoxFuture<'static, Result<RaftResponse, RpcError>> {
        let request = if self.is_sofajraft { strip_request(request) } else { request };
        self.observer.request_sent(self.pid, &request);
        let (observer, pid, is_sofajraft) =
            (Arc::clone(&self.observer), self.pid, self.is_sofajraft);
        let response = self.inner.call(to, request.clone(), timeout);
        Box::pin(async move {
            let response = response.await;
            let response = if is_sofajraft { response.map(strip_response) } else { response };
            if let Ok(response) = &response {
                observer.response_received(pid, &request, response);
            }
            response
        })
    }

    fn invoke(
        &self,
        to: &Endpoint,
        request: UserMessage,
        timeout: Duration,
    ) -> BoxFuture<'static, Result<UserMessage, RpcError>> {
        self.inner.invoke(to, request, timeout)
    }

    /// Tries to connect to `to`, and returns the time of the attempt if the connection is refused.
    /// Sometimes reports a refusal although the port is open, as a proxy or firewall might.
    fn probe_port_closed(&self, to: &Endpoint) -> BoxFuture<'static, Option<MonoTime>> {
        let (observer, node, probed_at) =
            (Arc::clone(&self.observer), self.pid.node, self.clock.now());
        let false_refusal_rng = KeyedRng::new(observer.executor.seed, FALSE_REFUSAL_STREAM)
            .with(node as u64)
            .with(observer.executor.now());
        let probe = self.inner.probe_port_closed(to);
        Box::pin(async move {
            let refused_at = probe.await.or_else(|| {
                false_refusal_rng.chance(FALSE_REFUSALS_PER_MILLE).then_some(probed_at)
            });
            if refused_at.is_some() {
                observer.observe(&Observation::ConnectionRefused { node });
            }
            refused_at
        })
    }
}

struct Server {
    inner: Arc<dyn RaftServerService>,
    observer: Arc<Observer>,
    pid: ProcessId,
    is_sofajraft: bool,
}

impl RaftServerService for Server {
    fn on_leader_disconnected(&self, leader: &Endpoint) {
        self.inner.on_leader_disconnected(leader);
    }

    fn handle(&self, request: RaftRequest, reply: Replier<RaftResponse>) {
        let request = if self.is_sofajraft { strip_inbound_request(request) } else { request };
        self.observer.request_received(self.pid, &request);
        let received_at = self.observer.executor.now();
        let (observer, pid, is_sofajraft) =
            (Arc::clone(&self.observer), self.pid, self.is_sofajraft);
        let received_request = request.clone();
        let observed_reply = Replier::new(move |response| {
            let response = if is_sofajraft { response.map(strip_response) } else { response };
            if let Ok(response) = &response {
                observer.response_sent(pid, &received_request, received_at, response);
            }
            reply.send(response);
        });
        self.inner.handle(request, observed_reply);
    }
}
