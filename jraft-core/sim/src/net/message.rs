//! The message-level transport: requests and responses are passed as Rust values without being
//! encoded, and each is delayed, lost or duplicated independently.

use std::collections::VecDeque;
use std::net::SocketAddr;
use std::sync::Arc;
use std::task::{Poll, Waker};
use std::time::Duration;

use jraft_core::PeerId;
use jraft_core::env::{BoxFuture, Env, MonoTime, ready};
use jraft_core::members::Endpoint;
use jraft_spi::message::{RaftRequest, RaftResponse};
use jraft_spi::rpc::{
    RaftClientService, RaftRpcFactory, RaftServerService, RpcError, RpcListener, UserMessage,
    UserProcessors,
};
use parking_lot::Mutex;
use tokio::sync::oneshot;

use super::bandwidth::Bandwidth;
use super::links::{Delivery, Links, MessageHeader};
use super::names::Names;
use super::payload::{HEADER_BYTES, Request, RequestHandlers, Response};
use crate::executor::{Executor, ProcessId};

type RpcResult = Result<Response, RpcError>;

/// The channel for the response to a request. Only the first response is delivered.
type ReplySlot = Arc<Mutex<Option<oneshot::Sender<RpcResult>>>>;

/// A request in flight, with its return path.
#[derive(Clone)]
struct Rpc {
    header: MessageHeader,
    request: Request,
    /// The size on the wire.
    bytes: u64,
    /// `None` for a remote client, which never crashes.
    caller: Option<ProcessId>,
    reply: ReplySlot,
}

/// A request or response that a scenario script has intercepted, to deliver or discard it later.
pub struct HeldMessage {
    /// Identifies the message.
    pub header: MessageHeader,
    /// For a response, whether it is an acceptance, a rejection or an error. Empty for a request.
    pub summary: &'static str,
    deliver: Box<dyn Fn() + Send>,
}

impl HeldMessage {
    /// Delivers the message now. Calling this again delivers a duplicate.
    pub fn deliver(&self) {
        (self.deliver)();
    }
}

/// The message-level network of a simulation.
pub struct MessageNet {
    pub(super) executor: Arc<Executor>,
    /// The state of the links between the nodes, which determines whether and when each message
    /// arrives.
    pub links: Arc<Mutex<Links>>,
    /// The bandwidth limits, by node.
    pub bandwidth: Vec<Bandwidth>,
    pub(super) peers: Vec<PeerId>,
    pub(crate) names: Arc<Names>,
    ports: Mutex<Vec<Option<Port>>>,
    /// The messages held by a script, in the order in which they were sent.
    pub held_messages: Mutex<VecDeque<HeldMessage>>,
}

/// The port on which a process listens for requests.
#[derive(Clone)]
struct Port {
    pid: ProcessId,
    inbox: Arc<Inbox>,
}

#[derive(Default)]
struct Inbox(Mutex<InboxState>);

#[derive(Default)]
struct InboxState {
    requests: VecDeque<Rpc>,
    /// Wakes the task that waits in `pop`.
    server: Option<Waker>,
}

impl Inbox {
    fn push(&self, rpc: Rpc) {
        let mut inbox = self.0.lock();
        inbox.requests.push_back(rpc);
        let waker = inbox.server.take();
        drop(inbox);
        if let Some(waker) = waker {
            waker.wake();
        }
    }

    /// Returns the next request. Always yields before it returns, so that a busy inbox cannot
    /// starve other tasks.
    async fn pop(&self) -> Rpc {
        let mut is_first_poll = true;
        std::future::poll_fn(|context| {
            let mut inbox = self.0.lock();
            if std::mem::take(&mut is_first_poll) && !inbox.requests.is_empty() {
                context.waker().wake_by_ref();
                return Poll::Pending;
            }
            if let Some(rpc) = inbox.requests.pop_front() {
                return Poll::Ready(rpc);
            }
            inbox.server = Some(context.waker().clone());
            Poll::Pending
        })
        .await
    }
}

impl MessageNet {
    /// Creates a network between `peers`.
    pub fn new(
        executor: &Arc<Executor>,
        peers: Vec<PeerId>,
        links: Arc<Mutex<Links>>,
    ) -> Arc<Self> {
        let ports = Mutex::new(peers.iter().map(|_| None).collect());
        let bandwidth = peers.iter().map(|_| Bandwidth::new(executor)).collect();
        Arc::new(Self {
            executor: Arc::clone(executor),
            links,
            bandwidth,
            names: Arc::new(Names::new(&peers)),
            peers,
            ports,
            held_messages: Mutex::default(),
        })
    }

    /// Returns the transport of process `pid`.
    pub fn factory(self: &Arc<Self>, pid: ProcessId, env: &Env) -> Arc<dyn RaftRpcFactory> {
        Arc::new(Factory { net: Arc::clone(self), pid, env: env.clone() })
    }

    /// Returns the transport of a remote client that shares the links of the node `host`.
    pub fn remote_client(self: &Arc<Self>, host: usize, env: &Env) -> Arc<dyn RaftClientService> {
        Arc::new(Client { net: Arc::clone(self), host, pid: None, env: env.clone() })
    }

    /// Returns whether a connection from node `from` to node `to` would be refused: the host of
    /// `to` is reachable, but no process listens on it.
    fn refuses_connections(&self, from: usize, to: usize) -> bool {
        let links = self.links.lock();
        let last_pid = self.ports.lock()[to].as_ref().map(|port| port.pid);
        let is_powered_off = last_pid.is_some_and(|pid| links.is_powered_off(pid, &self.executor));
        let is_cut = links.is_cut(from, to) || links.is_cut(to, from);
        drop(links);
        !is_cut && !is_powered_off && self.listening_port(to).is_none()
    }

    fn listening_port(&self, node: usize) -> Option<Port> {
        let port = self.ports.lock()[node].clone();
        port.filter(|port| self.executor.is_alive(port.pid))
    }

    /// Returns the ID of the connection to or from `peer` on which a message travels. Each peer has
    /// two IDs, because heartbeats and votes may use a separate connection.
    fn connection_id(&self, peer: usize, header: &MessageHeader) -> u64 {
        let is_separate =
            header.kind.is_heartbeat_or_vote() && !self.links.lock().profile.shares_one_connection;
        2 * peer as u64 + u64::from(is_separate)
    }

    /// Queues a request on the sender's uplink. A request on a cut link uses no bandwidth.
    ///
    /// A request passes through `enqueue` (the sender's uplink), `send` (the link), `receive` (the
    /// receiver's downlink) and `dispatch` (the receiver's inbox).
    fn enqueue(self: &Arc<Self>, rpc: Rpc) {
        let MessageHeader { from, to, .. } = rpc.header;
        if self.links.lock().drops_request(&rpc.header, rpc.bytes) {
            return;
        }
        if self.links.lock().is_cut(from, to) {
            self.send(rpc);
            return;
        }
        let connection = self.connection_id(to, &rpc.header);
        let net = Arc::clone(self);
        self.bandwidth[from].uplink.transmit(connection, rpc.bytes, move || net.send(rpc));
    }

    /// Sends a request that has left the sender's uplink across the link, which may delay, lose or
    /// duplicate it.
    fn send(self: &Arc<Self>, rpc: Rpc) {
        let now = self.executor.now();
        let header = rpc.header;
        // Add the message to the hash of the run, which is used to detect nondeterminism.
        self.executor
            .add_to_digest(header.term ^ (header.index << 20) ^ ((header.kind as u64) << 56));
        let delivery = {
            let mut links = self.links.lock();
            links.stats.entry_bytes += rpc.request.entry_bytes();
            links.decide_delivery(header, now)
        };
        match delivery {
            Delivery::Lost => self.report_loss(&rpc, "message lost"),
            Delivery::Held => {
                let net = Arc::clone(self);
                let deliver = Box::new(move || net.receive(rpc.clone()));
                self.held_messages.lock().push_back(HeldMessage { header, summary: "", deliver });
            }
            Delivery::Arrives { delay, duplicate_delay } => {
                for delay in std::iter::once(delay).chain(duplicate_delay) {
                    let net = Arc::clone(self);
                    let rpc = rpc.clone();
                    self.executor.schedule_after(delay, move || net.receive(rpc));
                }
            }
        }
    }

    fn receive(self: &Arc<Self>, rpc: Rpc) {
        let MessageHeader { from, to, .. } = rpc.header;
        let connection = self.connection_id(from, &rpc.header);
        let net = Arc::clone(self);
        self.bandwidth[to].downlink.transmit(connection, rpc.bytes, move || net.dispatch(rpc));
    }

    fn dispatch(self: &Arc<Self>, rpc: Rpc) {
        let MessageHeader { from, to, .. } = rpc.header;
        if self.links.lock().is_cut(from, to) {
            self.report_loss(&rpc, "link cut");
            return;
        }
        match self.listening_port(to) {
            Some(port) => port.inbox.push(rpc),
            None => self.report_loss(&rpc, "no listener"),
        }
    }

    /// Fails the call with a connection error if the network profile has `reports_loss` set and the
    /// link is not cut. Otherwise does nothing, so that the call times out.
    fn report_loss(self: &Arc<Self>, rpc: &Rpc, reason: &str) {
        let header = rpc.header;
        let links = self.links.lock();
        if !links.profile.reports_loss || links.is_cut(header.from, header.to) {
            return;
        }
        let (_, max_delay_micros) = links.profile.delay;
        drop(links);

        let to = self.peers[header.to].endpoint().clone();
        let error = RpcError::ConnectionLost { to, reason: reason.to_owned() };
        let net = Arc::clone(self);
        let rpc = rpc.clone();
        self.executor
            .schedule_after(max_delay_micros * 1000, move || net.complete(&rpc, Err(error)));
    }

    fn respond(self: &Arc<Self>, rpc: Rpc, response: RpcResult) {
        let header = rpc.header.response_header();
        let connection = self.connection_id(header.to, &header);
        let net = Arc::clone(self);
        self.bandwidth[header.from]
            .uplink
            .transmit(connection, HEADER_BYTES, move || net.send_response(rpc, response));
    }

    fn send_response(self: &Arc<Self>, rpc: Rpc, response: RpcResult) {
        let header = rpc.header.response_header();
        let delivery = self.links.lock().decide_delivery(header, self.executor.now());
        match delivery {
            Delivery::Lost => {}
            Delivery::Held => {
                let summary = response.as_ref().map_or("error", Response::summary);
                let net = Arc::clone(self);
                let deliver = Box::new(move || net.complete(&rpc, response.clone()));
                self.held_messages.lock().push_back(HeldMessage { header, summary, deliver });
            }
            Delivery::Arrives { delay, .. } => {
                let net = Arc::clone(self);
                self.executor.schedule_after(delay, move || {
                    let is_cut = net.links.lock().is_cut(header.from, header.to);
                    if !is_cut {
                        net.complete(&rpc, response);
                    }
                });
            }
        }
    }

    fn complete(&self, rpc: &Rpc, response: RpcResult) {
        if rpc.caller.is_none_or(|caller| self.executor.is_alive(caller))
            && let Some(reply) = rpc.reply.lock().take()
        {
            // The caller may have timed out.
            drop(reply.send(response));
        }
    }
}

/// Dispatches the requests that arrive at a port, in order.
async fn serve(net: Arc<MessageNet>, port: Port, handlers: RequestHandlers) {
    loop {
        let rpc = port.inbox.pop().await;
        let response = handlers.dispatch(rpc.request.clone());
        let net = Arc::clone(&net);
        let pid = port.pid;
        let executor = Arc::clone(&net.executor);
        let task = async move {
            let response = response.await;
            if net.executor.is_alive(pid) {
                net.respond(rpc, response.map_err(RpcError::Remote));
            }
        };
        executor.spawn(Some(pid), "serve", Box::pin(task));
    }
}

struct Factory {
    net: Arc<MessageNet>,
    pid: ProcessId,
    env: Env,
}

impl RaftRpcFactory for Factory {
    fn client(&self) -> Arc<dyn RaftClientService> {
        Arc::new(Client {
            net: Arc::clone(&self.net),
            host: self.pid.node,
            pid: Some(self.pid),
            env: self.env.clone(),
        })
    }

    fn listen(
        &self,
        endpoint: &Endpoint,
        raft: Arc<dyn RaftServerService>,
        user: Arc<dyn UserProcessors>,
    ) -> BoxFuture<'static, Result<Box<dyn RpcListener>, RpcError>> {
        let port = Port { pid: self.pid, inbox: Arc::default() };
        self.net.ports.lock()[self.pid.node] = Some(port.clone());
        let task = serve(Arc::clone(&self.net), port, RequestHandlers { raft, user });
        self.net.executor.spawn(Some(self.pid), "port", Box::pin(task));
        ready(Ok(Box::new(OpenPort(endpoint.clone()))))
    }
}

/// A port that stays open until its process ends.
struct OpenPort(Endpoint);

impl RpcListener for OpenPort {
    fn endpoint(&self) -> &Endpoint {
        &self.0
    }

    fn close(&self) -> BoxFuture<'static, ()> {
        ready(())
    }
}

struct Client {
    net: Arc<MessageNet>,
    /// The node whose links carry the requests.
    host: usize,
    /// `None` for a remote client.
    pid: Option<ProcessId>,
    env: Env,
}

impl Client {
    /// Returns whether a request to `node` is sent at all. Only a remote client learns at once that
    /// a connection is refused.
    fn can_send_to(&self, node: usize) -> bool {
        match self.pid {
            Some(pid) => self.net.executor.is_alive(pid),
            None => !self.net.refuses_connections(self.host, node),
        }
    }

    fn send_request(
        &self,
        to: &Endpoint,
        request: Request,
        timeout: Duration,
    ) -> BoxFuture<'static, RpcResult> {
        let Some(node) = self.net.names.route(to).filter(|node| self.can_send_to(*node)) else {
            let reason = "no such node".to_owned();
            return ready(Err(RpcError::NotConnected { to: to.clone(), reason }));
        };

        let (sender, response) = oneshot::channel();
        let header = request.header(self.host, node);
        let reply = Arc::new(Mutex::new(Some(sender)));
        let bytes = request.wire_size();
        self.net.enqueue(Rpc { header, request, bytes, caller: self.pid, reply });

        let deadline = self.env.clock.sleep_until(self.env.clock.now() + timeout);
        let to = to.clone();
        Box::pin(async move {
            let timed_out = RpcError::TimedOut { to, after: timeout };
            tokio::select! {
                biased;
                Ok(response) = response => response,
                () = deadline => Err(timed_out),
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
        let response = self.send_request(to, Request::Raft(request), timeout);
        Box::pin(async move {
            match response.await? {
                Response::Raft(response) => Ok(response),
                Response::User(_) => unreachable!("user response to a Raft request"),
            }
        })
    }

    /// Sends an application-defined request, whereas `call` sends a Raft request.
    fn invoke(
        &self,
        to: &Endpoint,
        request: UserMessage,
        timeout: Duration,
    ) -> BoxFuture<'static, Result<UserMessage, RpcError>> {
        let response = self.send_request(to, Request::User(request), timeout);
        Box::pin(async move {
            match response.await? {
                Response::User(response) => Ok(response),
                Response::Raft(_) => unreachable!("Raft response to a user request"),
            }
        })
    }

    fn addresses(&self, name: &Endpoint) -> BoxFuture<'static, Vec<SocketAddr>> {
        ready(self.net.names.addresses(name))
    }

    /// Returns the time of the probe if `to` refuses connections, and `None` otherwise.
    fn probe_port_closed(&self, to: &Endpoint) -> BoxFuture<'static, Option<MonoTime>> {
        let probed_at = self.env.clock.now();
        let is_refused =
            self.net.names.route(to).is_some_and(|to| self.net.refuses_connections(self.host, to));
        let round_trip = self.env.sleep(Duration::from_millis(1));
        Box::pin(async move {
            round_trip.await;
            is_refused.then_some(probed_at)
        })
    }
}
