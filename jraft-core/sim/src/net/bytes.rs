//! The byte-level transport: simulated TCP connections under the real codec and connection manager.
//!
//! Each write sends one chunk of bytes. Chunks have the same random delays as messages in the
//! message-level transport, but arrive in order. Random loss of a chunk resets the connection,
//! whereas a partitioned (cut) link drops chunks silently. When a process exits, its connections
//! are closed. After a power failure, the peers notice nothing until the host is up again and
//! resets the connections.

use std::collections::VecDeque;
use std::io;
use std::net::SocketAddr;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, Waker};
use std::time::Duration;

use jraft_core::PeerId;
use jraft_core::env::{BoxFuture, ready};
use jraft_core::members::Endpoint;
use jraft_rpc::{Accept, Accepted, Net, Stream};
use parking_lot::Mutex;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};

use super::bandwidth::Bandwidth;
use super::links::{Links, NetProfile};
use super::message::MessageNet;
use super::names::Names;
use crate::executor::{Executor, ProcessId};
use crate::rng::KeyedRng;

/// The byte-level network of a simulation.
pub struct ByteNet {
    executor: Arc<Executor>,
    links: Arc<Mutex<Links>>,
    bandwidth: Vec<Bandwidth>,
    pub(super) peers: Vec<PeerId>,
    names: Arc<Names>,
    ports: Mutex<Vec<Option<Port>>>,
    connection_count: Mutex<u64>,
}

/// The retransmission interval towards a host that is powered off.
const RETRANSMIT_NANOS: u64 = 200_000_000;
/// The time between the arrival of the last chunk and that of the end of the stream.
const CLOSE_DELAY_NANOS: u64 = 100_000;

/// The owner of one end of a connection.
#[derive(Clone, Copy)]
enum Owner {
    Process(ProcessId),
    /// A remote client. It shares the links of the node `host`, but not its crashes or its clock.
    RemoteClient {
        host: usize,
    },
}

impl Owner {
    /// Returns the node whose links carry the bytes.
    const fn node(self) -> usize {
        match self {
            Self::Process(pid) => pid.node,
            Self::RemoteClient { host } => host,
        }
    }

    const fn pid(self) -> Option<ProcessId> {
        match self {
            Self::Process(pid) => Some(pid),
            Self::RemoteClient { .. } => None,
        }
    }
}

/// A listening port.
#[derive(Clone)]
struct Port {
    pid: ProcessId,
    backlog: Arc<Backlog>,
}

/// Connections waiting to be accepted.
#[derive(Default)]
struct Backlog(Mutex<BacklogState>);

#[derive(Default)]
struct BacklogState {
    streams: VecDeque<ByteStream>,
    /// Wakes the task that waits in `accept`.
    acceptor: Option<Waker>,
}

impl Backlog {
    fn push(&self, stream: ByteStream) {
        let mut state = self.0.lock();
        state.streams.push_back(stream);
        let acceptor = state.acceptor.take();
        drop(state);
        if let Some(acceptor) = acceptor {
            acceptor.wake();
        }
    }
}

impl ByteNet {
    /// Creates a network that shares the links and bandwidth limits of `message_net`.
    pub fn new(message_net: &MessageNet) -> Arc<Self> {
        Arc::new(Self {
            executor: Arc::clone(&message_net.executor),
            links: Arc::clone(&message_net.links),
            bandwidth: message_net.bandwidth.clone(),
            peers: message_net.peers.clone(),
            names: Arc::clone(&message_net.names),
            ports: Mutex::new(vec![None; message_net.peers.len()]),
            connection_count: Mutex::new(0),
        })
    }

    /// Returns the network interface of process `pid`.
    pub fn for_process(self: &Arc<Self>, pid: ProcessId) -> Arc<dyn Net> {
        Arc::new(Interface { net: Arc::clone(self), owner: Owner::Process(pid) })
    }

    /// Returns the network interface of a remote client that shares the links of the node `host`.
    pub fn for_remote_client(self: &Arc<Self>, host: usize) -> Arc<dyn Net> {
        Arc::new(Interface { net: Arc::clone(self), owner: Owner::RemoteClient { host } })
    }

    fn is_alive(&self, owner: Owner) -> bool {
        owner.pid().is_none_or(|pid| self.executor.is_alive(pid))
    }

    fn is_powered_off(&self, owner: Owner) -> bool {
        owner.pid().is_some_and(|pid| self.links.lock().is_powered_off(pid, &self.executor))
    }

    /// Opens a connection. Returns `None` if the attempt gets no response at all.
    fn connect(self: &Arc<Self>, from: Owner, to: &Endpoint) -> Option<io::Result<ByteStream>> {
        let connection_refused = || Some(Err(io::Error::from(io::ErrorKind::ConnectionRefused)));
        let Some(node) = self.names.route(to) else {
            return connection_refused();
        };
        if self.links.lock().is_cut(from.node(), node)
            || self.links.lock().is_cut(node, from.node())
        {
            return None;
        }
        let port = self.ports.lock()[node].clone();
        if port.as_ref().is_some_and(|port| self.is_powered_off(Owner::Process(port.pid))) {
            return None;
        }
        let Some(port) = port.filter(|port| self.executor.is_alive(port.pid)) else {
            return connection_refused();
        };

        let number = self.next_connection_number();
        let client_end = ConnectionEnd {
            net: Arc::clone(self),
            from,
            to: Owner::Process(port.pid),
            outbound: Pipe::new(number * 2),
            inbound: Pipe::new(number * 2 + 1),
        };
        port.backlog.push(ByteStream(client_end.opposite()));
        Some(Ok(ByteStream(client_end)))
    }

    fn next_connection_number(&self) -> u64 {
        let mut count = self.connection_count.lock();
        *count += 1;
        *count
    }
}

/// One direction of a connection.
struct Pipe {
    /// Identifies the pipe in the bandwidth limiter and in the key for its random numbers.
    number: u64,
    state: Mutex<PipeState>,
}

#[derive(Default)]
struct PipeState {
    received: VecDeque<u8>,
    /// Bytes sent but not yet read. Writers get backpressure at [`PIPE_BYTES`].
    in_flight: usize,
    chunk_count: u64,
    /// The scheduled arrival time of the latest chunk, in nanoseconds.
    last_arrival: u64,
    status: PipeStatus,
    reader: Option<Waker>,
    writer: Option<Waker>,
}

/// Whether a pipe is open, and whether its stream of bytes is complete.
#[derive(Clone, Copy, Default, PartialEq, Eq)]
enum PipeStatus {
    #[default]
    Open,
    /// A chunk was not delivered, and the next chunk to arrive resets the pipe. If the receiving
    /// host is powered off, a retransmission is scheduled.
    OpenWithGap,
    /// The reader gets the end of the stream.
    Closed,
    /// The reader gets a connection reset.
    Reset,
}

impl PipeStatus {
    const fn is_open(self) -> bool {
        matches!(self, Self::Open | Self::OpenWithGap)
    }

    const fn has_gap(self) -> bool {
        matches!(self, Self::OpenWithGap | Self::Reset)
    }
}

/// The capacity of a pipe.
const PIPE_BYTES: usize = 64 << 10;

impl Pipe {
    fn new(number: u64) -> Arc<Self> {
        Arc::new(Self { number, state: Mutex::default() })
    }

    fn receive(&self, chunk: &[u8]) {
        let mut state = self.state.lock();
        state.received.extend(chunk);
        let reader = state.reader.take();
        drop(state);
        if let Some(reader) = reader {
            reader.wake();
        }
    }

    fn has_gap(&self) -> bool {
        self.state.lock().status.has_gap()
    }

    /// Records that a chunk was not delivered.
    fn mark_gap(&self) {
        let status = &mut self.state.lock().status;
        *status = if status.is_open() { PipeStatus::OpenWithGap } else { PipeStatus::Reset };
    }

    /// Records that the missing chunk is sent again.
    fn clear_gap(&self) {
        let status = &mut self.state.lock().status;
        *status = if status.is_open() { PipeStatus::Open } else { PipeStatus::Closed };
    }

    /// Closes the pipe. The reader gets a clean end of stream, unless the stream has a gap.
    fn close(&self) {
        let mut state = self.state.lock();
        state.status = if state.status.has_gap() { PipeStatus::Reset } else { PipeStatus::Closed };
        let wakers = [state.reader.take(), state.writer.take()];
        drop(state);
        for waker in wakers.into_iter().flatten() {
            waker.wake();
        }
    }

    /// Closes the pipe with a connection reset.
    fn reset(&self) {
        self.mark_gap();
        self.close();
    }
}

/// One end of a connection.
#[derive(Clone)]
struct ConnectionEnd {
    net: Arc<ByteNet>,
    from: Owner,
    to: Owner,
    outbound: Arc<Pipe>,
    inbound: Arc<Pipe>,
}

/// The stream that a node holds. Dropping it closes the connection.
struct ByteStream(ConnectionEnd);

impl ConnectionEnd {
    /// Returns the other end of the connection.
    fn opposite(&self) -> Self {
        Self {
            net: Arc::clone(&self.net),
            from: self.to,
            to: self.from,
            outbound: Arc::clone(&self.inbound),
            inbound: Arc::clone(&self.outbound),
        }
    }

    /// Sends a prefix of `bytes` as one chunk, and returns the length of that prefix.
    ///
    /// Every random choice is a hash of `key`, which identifies the chunk. The arbitrary constants
    /// in `KeyedRng::new` and `key.with(..)` make the choices independent of each other.
    fn send(&self, bytes: &[u8]) -> usize {
        let executor = &self.net.executor;
        let mut state = self.outbound.state.lock();
        state.chunk_count += 1;
        let key =
            KeyedRng::new(executor.seed, 0xb17e).with(self.outbound.number).with(state.chunk_count);
        // Half of the chunks are limited to 1, 7 or 100 bytes, to exercise partial reads.
        let max_chunk = [1, 7, 100, usize::MAX, usize::MAX, usize::MAX][key.number() as usize % 6];
        let count = bytes.len().min(max_chunk).min(PIPE_BYTES);

        let mut links = self.net.links.lock();
        links.stats.sent += 1;
        let NetProfile { delay, tail, loss, .. } = links.profile;
        let (min_micros, max_micros) = delay;
        let (late_chance, max_extra_delay) = tail;
        if key.with(1).chance(loss / 4) {
            links.stats.lost += 1;
            drop(links);
            drop(state);
            self.reset();
            return count;
        }
        let is_late = key.with(2).chance(late_chance);
        links.stats.late += u64::from(is_late);
        drop(links);
        let extra_delay = if is_late { key.with(3).within(0, max_extra_delay) } else { 0 };
        let delay_nanos = (key.with(4).within(min_micros, max_micros) + extra_delay) * 1000;
        state.in_flight += count;
        drop(state);

        // The digest is a hash of the whole run, used to check that the run is deterministic.
        executor.add_to_digest(key.number() ^ count as u64);
        let end = self.clone();
        let chunk = bytes[..count].to_vec();
        let limiter = &self.net.bandwidth[self.from.node()].uplink;
        let propagate = move || end.propagate(delay_nanos, chunk);
        limiter.transmit(self.outbound.number, count as u64, propagate);
        count
    }

    /// Schedules the arrival of a chunk that has left the sender's bandwidth limiter. The chunk
    /// arrives after `delay` nanoseconds, but not before any earlier chunk.
    fn propagate(self, delay: u64, chunk: Vec<u8>) {
        let executor = Arc::clone(&self.net.executor);
        let mut state = self.outbound.state.lock();
        state.last_arrival = state.last_arrival.max(executor.now() + delay);
        let last_arrival = state.last_arrival;
        let mut links = self.net.links.lock();
        links.last_arrival = links.last_arrival.max(last_arrival);
        drop(links);
        drop(state);
        executor.schedule_after(last_arrival - executor.now(), move || self.deliver(&chunk));
    }

    fn deliver(self, chunk: &[u8]) {
        let mut links = self.net.links.lock();
        if links.is_cut(self.from.node(), self.to.node()) {
            links.stats.cut += 1;
            drop(links);
            // The stream now has a gap. The first chunk that arrives after the link heals will
            // reset the pipe.
            self.outbound.mark_gap();
            return;
        }
        drop(links);

        if !self.net.is_alive(self.to) {
            self.on_peer_dead();
        } else if self.outbound.has_gap() {
            self.outbound.reset();
        } else {
            self.outbound.receive(chunk);
        }
    }

    /// Handles a chunk for a dead process. If its host is running, the connection is reset. If the
    /// host is powered off, the sender retransmits.
    fn on_peer_dead(self) {
        if !self.net.is_powered_off(self.to) {
            self.reset();
            return;
        }
        let is_retransmission_scheduled = self.outbound.has_gap();
        if !is_retransmission_scheduled {
            self.outbound.mark_gap();
            let executor = Arc::clone(&self.net.executor);
            executor.schedule_after(RETRANSMIT_NANOS, move || self.retransmit());
        }
    }

    /// Retransmits to a host that was powered off. An empty chunk is enough: the receiving process
    /// is dead, so the chunk can only cause a reset or another retransmission.
    fn retransmit(self) {
        if self.net.is_alive(self.from) {
            self.outbound.clear_gap();
            self.deliver(&[]);
        }
    }

    fn reset(&self) {
        self.outbound.reset();
        self.inbound.reset();
    }

    /// Schedules the arrival of the end of the stream, after all chunks in flight.
    fn propagate_close(self) {
        let executor = Arc::clone(&self.net.executor);
        let last_arrival = self.outbound.state.lock().last_arrival;
        let delay = last_arrival.saturating_sub(executor.now()) + CLOSE_DELAY_NANOS;
        executor.schedule_after(delay, move || {
            if !self.net.links.lock().is_cut(self.from.node(), self.to.node()) {
                self.outbound.close();
                self.inbound.reset();
            }
        });
    }
}

impl AsyncRead for ByteStream {
    fn poll_read(
        self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        let mut state = self.0.inbound.state.lock();
        if state.received.is_empty() {
            return match state.status {
                PipeStatus::Reset => Poll::Ready(Err(io::ErrorKind::ConnectionReset.into())),
                PipeStatus::Closed => Poll::Ready(Ok(())),
                PipeStatus::Open | PipeStatus::OpenWithGap => {
                    state.reader = Some(context.waker().clone());
                    Poll::Pending
                }
            };
        }

        let count = state.received.len().min(buffer.remaining());
        let bytes: Vec<u8> = state.received.drain(..count).collect();
        buffer.put_slice(&bytes);
        state.in_flight -= count;
        let writer = state.writer.take();
        drop(state);
        if let Some(writer) = writer {
            writer.wake();
        }
        Poll::Ready(Ok(()))
    }
}

impl AsyncWrite for ByteStream {
    fn poll_write(
        self: Pin<&mut Self>,
        context: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        let mut state = self.0.outbound.state.lock();
        if !state.status.is_open() || !self.0.net.is_alive(self.0.from) {
            return Poll::Ready(Err(io::ErrorKind::BrokenPipe.into()));
        }
        if state.in_flight >= PIPE_BYTES {
            state.writer = Some(context.waker().clone());
            return Poll::Pending;
        }
        drop(state);
        Poll::Ready(Ok(self.0.send(bytes)))
    }

    fn poll_flush(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        Poll::Ready(Ok(()))
    }

    fn poll_shutdown(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        Poll::Ready(Ok(()))
    }
}

impl Drop for ByteStream {
    /// Sends the end of the stream after all chunks in flight, unless the link is cut.
    fn drop(&mut self) {
        // A host that has lost power cannot notify its peer.
        if let Some(pid) = self.0.from.pid()
            && self.0.net.links.lock().powered_off.contains(&pid)
        {
            return;
        }
        let end = self.0.clone();
        let limiter = &self.0.net.bandwidth[end.from.node()].uplink;
        let fin_bytes = 1;
        limiter.transmit(end.outbound.number, fin_bytes, move || end.propagate_close());
    }
}

/// The network as one process or remote client sees it.
struct Interface {
    net: Arc<ByteNet>,
    owner: Owner,
}

impl Net for Interface {
    fn connect(&self, to: &Endpoint) -> BoxFuture<'static, io::Result<Box<dyn Stream>>> {
        let net = Arc::clone(&self.net);
        let owner = self.owner;
        let to = to.clone();
        Box::pin(async move {
            let (_, max_delay) = net.links.lock().profile.delay;
            let clock_node = owner.pid().map(|pid| pid.node);
            net.executor.sleep(clock_node, Duration::from_micros(max_delay)).await;
            match net.connect(owner, &to) {
                Some(stream) => stream.map(|stream| Box::new(stream) as Box<dyn Stream>),
                None => std::future::pending().await,
            }
        })
    }

    fn addresses(&self, name: &Endpoint) -> BoxFuture<'static, io::Result<Vec<SocketAddr>>> {
        ready(Ok(self.net.names.addresses(name)))
    }

    fn listen(&self, endpoint: &Endpoint) -> BoxFuture<'static, io::Result<Box<dyn Accept>>> {
        let pid = self.owner.pid().expect("a remote client must not listen");
        let backlog = Arc::<Backlog>::default();
        self.net.ports.lock()[pid.node] = Some(Port { pid, backlog: Arc::clone(&backlog) });
        let port = endpoint.port();
        Box::pin(async move { Ok(Box::new(Listener { backlog, port }) as Box<dyn Accept>) })
    }
}

struct Listener {
    backlog: Arc<Backlog>,
    port: i32,
}

impl Accept for Listener {
    fn port(&self) -> i32 {
        self.port
    }

    fn accept(&mut self) -> BoxFuture<'_, io::Result<Accepted>> {
        Box::pin(std::future::poll_fn(|context| {
            let mut backlog = self.backlog.0.lock();
            if let Some(stream) = backlog.streams.pop_front() {
                let from = match stream.0.to {
                    Owner::Process(_) => "a simulated node".to_owned(),
                    Owner::RemoteClient { .. } => "a remote client".to_owned(),
                };
                return Poll::Ready(Ok(Accepted { stream: Box::new(stream), from }));
            }
            backlog.acceptor = Some(context.waker().clone());
            Poll::Pending
        }))
    }
}
