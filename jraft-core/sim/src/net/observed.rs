//! A transport wrapper that reports every Raft message to the checks of its group.

use std::sync::{Arc, Weak};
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
use crate::executor::ProcessId;
use crate::group::SimGroup;
use crate::rng::KeyedRng;

/// How many out of 1,000 calls of `probe_port_closed` falsely report a refused connection.
const FALSE_REFUSALS_PER_MILLE: u64 = 100;
/// Identifies the random stream that decides which probes are falsely refused.
const FALSE_REFUSAL_STREAM: u64 = 78;

/// A weak reference to the Raft request handler of a process. It can be upgraded while the process
/// is alive.
pub(crate) type ServerRef = Weak<dyn RaftServerService>;

/// The transport of one simulated process.
pub(crate) struct ObservedTransport {
    /// The underlying transport.
    pub(crate) inner: Arc<dyn RaftRpcFactory>,
    pub(crate) process: Arc<ObservedProcess>,
    /// Set to the node's request handler when the node starts listening. Fault injection uses it to
    /// deliver requests without the network.
    pub(crate) server: Arc<Mutex<Option<ServerRef>>>,
}

/// The process that uses a transport.
pub(crate) struct ObservedProcess {
    pub(crate) pid: ProcessId,
    pub(crate) groups: Vec<Arc<SimGroup>>,
    pub(crate) clock: Arc<dyn Clock>,
    /// Whether to emulate SOFAJRaft by stripping protocol extensions.
    pub(crate) is_sofajraft: bool,
}

impl ObservedProcess {
    /// Returns the group of `request`. A request for a snapshot file names none.
    fn group_of(&self, request: &RaftRequest) -> Option<Arc<SimGroup>> {
        let id = match request {
            RaftRequest::AppendEntries(request) => &request.group,
            RaftRequest::RequestVote(request) => &request.group,
            RaftRequest::InstallSnapshot(request) => &request.group,
            RaftRequest::TimeoutNow(request) => &request.group,
            RaftRequest::ReadIndex(request) => &request.group,
            _ => return None,
        };
        self.groups.iter().find(|group| group.id == *id).cloned()
    }

    fn strip<E>(&self, response: Result<RaftResponse, E>) -> Result<RaftResponse, E> {
        if self.is_sofajraft { response.map(strip_response) } else { response }
    }
}

impl RaftRpcFactory for ObservedTransport {
    fn client(&self) -> Arc<dyn RaftClientService> {
        Arc::new(Client { inner: self.inner.client(), process: Arc::clone(&self.process) })
    }

    fn listen(
        &self,
        endpoint: &Endpoint,
        raft: Arc<dyn RaftServerService>,
        user: Arc<dyn UserProcessors>,
    ) -> BoxFuture<'static, Result<Box<dyn RpcListener>, RpcError>> {
        *self.server.lock() = Some(Arc::downgrade(&raft));
        let server = Server { inner: raft, process: Arc::clone(&self.process) };
        self.inner.listen(endpoint, Arc::new(server), user)
    }
}

struct Client {
    inner: Arc<dyn RaftClientService>,
    process: Arc<ObservedProcess>,
}

impl RaftClientService for Client {
    fn call(
        &self,
        to: &Endpoint,
        request: RaftRequest,
        timeout: Duration,
    ) -> BoxFuture<'static, Result<RaftResponse, RpcError>> {
        let process = Arc::clone(&self.process);
        let request = if process.is_sofajraft { strip_request(request) } else { request };
        let group = process.group_of(&request);
        if let Some(group) = &group {
            group.request_sent(process.pid, &request);
        }
        let response = self.inner.call(to, request.clone(), timeout);
        Box::pin(async move {
            let response = process.strip(response.await);
            if let (Some(group), Ok(response)) = (group, &response) {
                group.response_received(process.pid, &request, response);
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
        let process = Arc::clone(&self.process);
        let executor = &process.groups[0].executor;
        let node = process.pid.node;
        let key = KeyedRng::new(executor.seed, FALSE_REFUSAL_STREAM).with(node as u64);
        let is_falsely_refused = key.with(executor.now()).chance(FALSE_REFUSALS_PER_MILLE);
        let false_refusal = is_falsely_refused.then(|| process.clock.now());

        let probe = self.inner.probe_port_closed(to);
        Box::pin(async move {
            let refused_at = probe.await.or(false_refusal)?;
            for group in &process.groups {
                group.observe(&Observation::ConnectionRefused { node });
            }
            Some(refused_at)
        })
    }
}

struct Server {
    inner: Arc<dyn RaftServerService>,
    process: Arc<ObservedProcess>,
}

impl RaftServerService for Server {
    fn on_leader_disconnected(&self, leader: &Endpoint) {
        self.inner.on_leader_disconnected(leader);
    }

    fn handle(&self, request: RaftRequest, reply: Replier<RaftResponse>) {
        let process = Arc::clone(&self.process);
        let request = if process.is_sofajraft { strip_inbound_request(request) } else { request };
        let Some(group) = process.group_of(&request) else {
            self.inner.handle(request, reply);
            return;
        };
        group.request_received(process.pid, &request);

        let received_request = request.clone();
        let received_at = group.executor.now();
        let observed_reply = Replier::new(move |response| {
            let response = process.strip(response);
            if let Ok(response) = &response {
                group.response_sent(process.pid, &received_request, received_at, response);
            }
            reply.send(response);
        });
        self.inner.handle(request, observed_reply);
    }
}
