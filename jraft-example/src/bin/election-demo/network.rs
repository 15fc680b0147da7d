//! A network inside the process, which can isolate a node.
//!
//! It implements [`Net`], the trait for a custom transport, so the nodes exchange the same bytes as
//! over TCP. Each connection has a task that relays them, and that closes the connection if either
//! end is isolated.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::sync::Arc;
use std::time::Duration;

use jraft_core::env::{BoxFuture, ready};
use jraft_core::members::Endpoint;
use jraft_core::rpc::{Accept, Accepted, Net, Stream};
use jraft_core::status::{NodeStatus, Role};
use jraft_core::{Node, PeerId};
use jraft_example::real_time;
use parking_lot::Mutex;
use tokio::io::{AsyncReadExt, AsyncWriteExt, DuplexStream, ReadHalf, WriteHalf, duplex, split};
use tokio::runtime::Handle;
use tokio::sync::{mpsc, watch};

use crate::timeline::{Timeline, name};

/// The delay of each message. It separates a request from its response in the timeline.
const LATENCY: Duration = Duration::from_millis(5);
const BUFFER_BYTES: usize = 16 << 10;
/// The maximum number of connections that wait to be accepted by one node.
const BACKLOG: usize = 16;

pub(crate) struct Network {
    listeners: Mutex<BTreeMap<Endpoint, mpsc::Sender<Accepted>>>,
    isolated: watch::Sender<BTreeSet<Endpoint>>,
    next_candidate: Mutex<NextCandidate>,
    timeline: Arc<Timeline>,
    /// Runs the relays.
    executor: Handle,
}

/// The progress of [`Network::isolate_next_candidate`].
enum NextCandidate {
    AwaitedAmong(Vec<Node>),
    Isolated(Box<NodeStatus>),
}

impl Network {
    pub(crate) fn new(timeline: &Arc<Timeline>) -> Arc<Self> {
        Arc::new(Self {
            listeners: Mutex::default(),
            isolated: watch::Sender::default(),
            next_candidate: Mutex::new(NextCandidate::AwaitedAmong(Vec::new())),
            timeline: Arc::clone(timeline),
            executor: Handle::current(),
        })
    }

    /// Returns the transport for the node `id`.
    pub(crate) fn interface(self: &Arc<Self>, id: &PeerId) -> Arc<dyn Net> {
        Arc::new(Interface { network: Arc::clone(self), address: id.endpoint().clone() })
    }

    pub(crate) fn isolate(&self, id: &PeerId) {
        self.isolated.send_if_modified(|isolated| isolated.insert(id.endpoint().clone()));
    }

    pub(crate) fn reconnect(&self, id: &PeerId) {
        self.isolated.send_if_modified(|isolated| isolated.remove(id.endpoint()));
    }

    pub(crate) fn is_isolated(&self, id: &PeerId) -> bool {
        self.isolated.borrow().contains(id.endpoint())
    }

    /// Isolates the first of `nodes` that becomes a candidate, before its vote requests arrive.
    pub(crate) fn isolate_next_candidate(&self, nodes: Vec<Node>) {
        *self.next_candidate.lock() = NextCandidate::AwaitedAmong(nodes);
    }

    pub(crate) fn isolated_candidate(&self) -> Option<NodeStatus> {
        match &*self.next_candidate.lock() {
            NextCandidate::AwaitedAmong(_) => None,
            NextCandidate::Isolated(status) => Some((**status).clone()),
        }
    }

    /// Runs before each delivery. A node publishes its role before it sends any request in that
    /// role, so this cannot miss the first vote request.
    fn isolate_awaited_candidate(&self) {
        let mut next_candidate = self.next_candidate.lock();
        let NextCandidate::AwaitedAmong(nodes) = &*next_candidate else { return };
        let mut statuses = nodes.iter().map(Node::status);
        let Some(candidate) = statuses.find(|status| status.role == Role::Candidate) else {
            return;
        };
        let text =
            format!("isolating the candidate {}; its vote requests are lost", name(&candidate.id));
        self.isolate(&candidate.id);
        *next_candidate = NextCandidate::Isolated(Box::new(candidate));
        drop(next_candidate);
        self.timeline.announce(&text);
    }

    /// Opens a connection.
    ///
    /// While either end is isolated, the attempt hangs, as it does with a pulled cable. It then
    /// fails, so that the requests which waited for it are lost.
    async fn connect(self: Arc<Self>, link: Link) -> io::Result<Box<dyn Stream>> {
        let mut isolated = self.isolated.subscribe();
        if link.is_cut(&isolated.borrow()) {
            isolated.wait_for(|isolated| !link.is_cut(isolated)).await.map_err(io::Error::other)?;
            return Err(io::ErrorKind::TimedOut.into());
        }
        let listener = self.listeners.lock().get(&link.server).cloned();
        let listener = listener.ok_or(io::ErrorKind::ConnectionRefused)?;
        let (client, client_relay) = duplex(BUFFER_BYTES);
        let (server, server_relay) = duplex(BUFFER_BYTES);
        let accepted = Accepted { stream: Box::new(server), from: link.client.to_string() };
        listener.send(accepted).await.map_err(|_| io::ErrorKind::ConnectionRefused)?;
        self.executor.spawn(Arc::clone(&self).relay(link, client_relay, server_relay));
        Ok(Box::new(client))
    }

    /// Relays one connection in both directions, until an end closes it or is isolated.
    async fn relay(self: Arc<Self>, link: Link, client: DuplexStream, server: DuplexStream) {
        let (from_client, to_client) = split(client);
        let (from_server, to_server) = split(server);
        // The nodes see an error of either direction as a closed connection.
        tokio::select! {
            _ = self.forward(&link, from_client, to_server) => {}
            _ = self.forward(&link, from_server, to_client) => {}
        }
    }

    async fn forward(
        &self,
        link: &Link,
        mut from: ReadHalf<DuplexStream>,
        mut to: WriteHalf<DuplexStream>,
    ) -> io::Result<()> {
        let mut buffer = vec![0; BUFFER_BYTES];
        loop {
            let len = from.read(&mut buffer).await?;
            real_time::sleep(LATENCY).await;
            self.isolate_awaited_candidate();
            if len == 0 || link.is_cut(&self.isolated.borrow()) {
                return Ok(());
            }
            to.write_all(&buffer[..len]).await?;
        }
    }
}

/// The two ends of a connection.
struct Link {
    client: Endpoint,
    server: Endpoint,
}

impl Link {
    fn is_cut(&self, isolated: &BTreeSet<Endpoint>) -> bool {
        isolated.contains(&self.client) || isolated.contains(&self.server)
    }
}

/// The network as one node uses it.
struct Interface {
    network: Arc<Network>,
    address: Endpoint,
}

impl Net for Interface {
    fn connect(&self, to: &Endpoint) -> BoxFuture<'static, io::Result<Box<dyn Stream>>> {
        let link = Link { client: self.address.clone(), server: to.clone() };
        Box::pin(Arc::clone(&self.network).connect(link))
    }

    fn listen(&self, endpoint: &Endpoint) -> BoxFuture<'static, io::Result<Box<dyn Accept>>> {
        let (sender, connections) = mpsc::channel(BACKLOG);
        self.network.listeners.lock().insert(self.address.clone(), sender);
        let listener: Box<dyn Accept> = Box::new(Listener { port: endpoint.port(), connections });
        ready(Ok(listener))
    }
}

struct Listener {
    port: i32,
    connections: mpsc::Receiver<Accepted>,
}

impl Accept for Listener {
    fn port(&self) -> i32 {
        self.port
    }

    fn accept(&mut self) -> BoxFuture<'_, io::Result<Accepted>> {
        Box::pin(async { Ok(self.connections.recv().await.ok_or(io::ErrorKind::NotConnected)?) })
    }
}
