//! The state of an accepted connection: requests in flight, queued responses and backpressure.
//! Corresponds to `Connection` in SOFABolt, the RPC library of SOFAJRaft.
//!
//! A listening port limits its client connections. A *slot* is one unit of that limit.

use std::collections::BTreeSet;
use std::sync::atomic::{AtomicBool, AtomicU64, AtomicUsize, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use jraft_spi::env::MonoTime;
use jraft_spi::{Endpoint, RaftError, RpcProtocol, Status};
use parking_lot::Mutex;
use slog::Level;
use tokio::sync::{Notify, oneshot};

use super::context::Context;
use super::guests::Guest;
use super::in_flight::{Handler, InFlight, Request};
use super::memory::MemoryShare;
use super::metrics::BadRequest;
use super::order::ResponseOrder;
use super::progress::FrameProgress;
use super::response::{Content, ReplyTo, Response};
use super::slots::{ConnectionKind, Slot};
use crate::bolt::{RequestFrame, ResponseStatus};
use crate::io::PeerIdentity;
use crate::out_queue::OutQueue;
use crate::stream_io::Outbound;

/// An accepted connection, shared by its reader, its writer and its requests in flight.
pub(super) struct Connection {
    pub(super) context: Arc<Context>,
    /// The client's address.
    pub(super) client_addr: String,
    /// The host in `client_addr`, which all requests of the connection share.
    pub(super) client_host: Arc<str>,
    /// The client's identity, set by the TLS handshake.
    pub(super) client_identity: OnceLock<PeerIdentity>,
    /// Set by the TLS handshake if the client is not a member.
    pub(super) guest: OnceLock<Arc<Guest>>,
    /// The memory of this connection, unless it is a guest's.
    own_memory: MemoryShare,
    pub(super) state: Mutex<State>,
    writer_wakeup: Notify,
    /// Whether more requests may be read. `false` while too much is in flight or unsent.
    pub(super) has_capacity: AtomicBool,
    /// Wakes the reader when `has_capacity` becomes `true`.
    pub(super) capacity_available: Notify,
    pub(super) stop_signal: Notify,
    /// The time of the last read or write, in [`MonoTime`] nanoseconds.
    last_traffic_at: AtomicU64,
    /// The input that the connection has handled in its current turn. See `turns`.
    pub(super) turn_bytes: AtomicUsize,
}

pub(super) struct State {
    pub(super) out_queue: OutQueue,
    /// Holds back responses that must be sent in the order of their requests.
    pub(super) order: ResponseOrder<Response>,
    /// The leaders that send heartbeats on this connection. There is more than one only if the
    /// sending process has several addresses.
    leaders: BTreeSet<Endpoint>,
    pub(super) in_flight: InFlight,
    pub(super) kind: ConnectionKind,
    /// The time of the latest of these events: the connection was accepted, it was given a slot, or
    /// one of its requests completed.
    last_active_at: MonoTime,
    /// The full length of the requests that are accepted, but not dispatched yet.
    pub(super) accepted_bytes: usize,
    /// The most unsent bytes since the queue was last empty. A buffer that is partly written still
    /// occupies all its memory.
    peak_unsent_bytes: usize,
    /// How fast the incomplete frame is arriving, to detect a stalled sender.
    pub(super) progress: FrameProgress,
    /// Bytes that this connection has charged to the port's memory budget.
    held_bytes: usize,
    /// Whether the connection is being closed to free its slot.
    pub(super) is_evicted: bool,
    /// Whether the connection has closed. Later responses are discarded.
    is_closed: bool,
}

impl State {
    /// Returns whether the client is known to be a member. Members have no memory budget.
    pub(super) fn is_member(&self) -> bool {
        self.kind == ConnectionKind::Member
    }
}

impl Connection {
    pub(super) fn new(context: Arc<Context>, client_addr: String) -> Arc<Self> {
        let now = context.env.clock.now();
        Arc::new(Self {
            own_memory: MemoryShare::new(&context.limits.trusted_memory),
            context,
            client_host: crate::io::address_host(&client_addr).into(),
            client_addr,
            client_identity: OnceLock::new(),
            guest: OnceLock::new(),
            state: Mutex::new(State {
                out_queue: OutQueue::default(),
                order: ResponseOrder::new(),
                leaders: BTreeSet::new(),
                in_flight: InFlight::default(),
                kind: ConnectionKind::Unidentified,
                last_active_at: now,
                accepted_bytes: 0,
                peak_unsent_bytes: 0,
                progress: FrameProgress::default(),
                held_bytes: 0,
                is_evicted: false,
                is_closed: false,
            }),
            writer_wakeup: Notify::new(),
            has_capacity: AtomicBool::new(true),
            capacity_available: Notify::new(),
            stop_signal: Notify::new(),
            last_traffic_at: AtomicU64::new(now.as_nanos()),
            turn_bytes: AtomicUsize::new(0),
        })
    }

    /// Admits the connection to a slot, and records what is known about its peer.
    pub(super) fn admit(&self, kind: ConnectionKind) {
        let mut state = self.state.lock();
        state.kind = kind;
        state.last_active_at = self.context.env.clock.now();
    }

    /// Signals the connection's task to close it.
    pub(super) fn stop(&self) {
        self.stop_signal.notify_one();
    }

    /// Closes the connection to free its slot for another one.
    pub(super) fn evict(&self) {
        self.state.lock().is_evicted = true;
        self.stop();
    }

    /// Returns the state of the connection's slot, or `None` if the connection is being evicted.
    pub(super) fn slot(&self) -> Option<Slot> {
        let state = self.state.lock();
        let State { kind, last_active_at, .. } = *state;
        (!state.is_evicted).then(|| Slot {
            kind,
            last_active_at,
            is_busy: state.in_flight.len() > 0,
        })
    }

    /// Returns the certificate names of the client, if it is a guest.
    pub(super) fn guest_names(&self) -> Option<&[String]> {
        self.guest.get()?;
        self.client_identity.get().map(|client| &client.identity.names[..])
    }

    /// Records that `leader` sends heartbeats on this connection.
    pub(super) fn record_heartbeat_sender(&self, leader: &Endpoint) {
        let leaders = &mut self.state.lock().leaders;
        if leaders.len() < MAX_LEADERS && !leaders.contains(leader) {
            leaders.insert(leader.clone());
        }
    }

    /// Releases the state of a closed connection, and discards later responses. If a leader sent
    /// heartbeats on this connection, notifies the local nodes that this leader may have exited.
    pub(super) fn on_closed(&self) {
        self.expire_requests(MonoTime::from_nanos(u64::MAX));
        let leaders = self.with_state(|state| {
            state.is_closed = true;
            state.order = ResponseOrder::new();
            state.accepted_bytes = 0;
            std::mem::take(&mut state.leaders)
        });
        for leader in &leaders {
            self.context.raft.on_leader_disconnected(leader);
        }
    }

    /// Calls `f` with the locked state, then updates the memory budget and the backpressure flag
    /// and wakes the affected tasks.
    pub(super) fn with_state<R>(&self, f: impl FnOnce(&mut State) -> R) -> R {
        let options = &self.context.options;
        let mut state = self.state.lock();
        let result = f(&mut state);
        // An empty queue keeps the capacity of its largest buffer, which the budget would not see.
        let is_oversized = state.peak_unsent_bytes > RESERVED_BYTES && !state.is_member();
        if state.is_closed || (is_oversized && state.out_queue.unsent_bytes() == 0) {
            state.out_queue = OutQueue::default();
        } else if state.out_queue.has_queued_data() {
            self.writer_wakeup.notify_one();
        }
        let unsent_bytes = state.out_queue.unsent_bytes();
        if unsent_bytes > MAX_UNSENT_BYTES {
            self.stop();
        }
        self.charge_memory(&mut state);
        let has_capacity = state.in_flight.len()
            < options.max_open_requests_per_connection as usize
            && state.in_flight.bytes <= options.frame_limit()
            && unsent_bytes <= PAUSE_READING_UNSENT_BYTES
            && (unsent_bytes <= RESERVED_BYTES || self.has_memory(&state));
        if !self.has_capacity.swap(has_capacity, Ordering::AcqRel) && has_capacity {
            self.capacity_available.notify_one();
        }
        result
    }

    /// Charges the requests and responses of this connection to its client, unless that is a
    /// member.
    fn charge_memory(&self, state: &mut State) {
        let unsent_bytes = state.out_queue.unsent_bytes();
        state.peak_unsent_bytes =
            if unsent_bytes == 0 { 0 } else { state.peak_unsent_bytes.max(unsent_bytes) };
        let request_bytes =
            state.accepted_bytes + state.in_flight.bytes + state.in_flight.len() * REQUEST_OVERHEAD;
        let held_bytes =
            if state.is_member() { 0 } else { request_bytes + state.peak_unsent_bytes };
        if held_bytes != state.held_bytes {
            self.memory().update(state.held_bytes, held_bytes);
            state.held_bytes = held_bytes;
        }
    }

    /// Returns whether a request of `bytes` bytes may be buffered.
    pub(super) fn has_memory_for(&self, bytes: usize) -> bool {
        let state = self.state.lock();
        state.held_bytes + bytes <= RESERVED_BYTES || self.has_memory(&state)
    }

    fn has_memory(&self, state: &State) -> bool {
        state.is_member() || self.memory().has_room()
    }

    fn memory(&self) -> &MemoryShare {
        self.guest.get().map_or(&self.own_memory, |guest| &guest.memory)
    }

    /// Tracks a request until it completes or times out, and returns its sequence number.
    ///
    /// # Errors
    /// Returns the reason to reject an application request: it would exceed its share of this
    /// connection, or the port's limit of *busy* connections. For this limit, a connection is busy
    /// while it has an application request in flight.
    pub(super) fn track_request(
        &self,
        request: &RequestFrame,
        handler: Handler,
    ) -> Result<u64, &'static str> {
        let Context { env, options, limits, .. } = &*self.context;
        // Set a deadline. Without one, a request that never gets a response would count toward the
        // connection's limits forever.
        let deadline = env.clock.now() + request.timeout().unwrap_or(DEFAULT_REQUEST_TIMEOUT);
        let reply_to = ReplyTo::for_request(request);
        let bytes = request.size();
        // Copy the name, because a slice would keep the whole read buffer in memory.
        let name = (handler == Handler::Application).then(|| Arc::<[u8]>::from(&request.class[..]));
        self.with_state(|state| {
            state.accepted_bytes = 0;
            if let Some(name) = &name {
                if !state.in_flight.has_room_for(name, bytes, options) {
                    return Err("too many requests are in flight on this connection; retry later");
                }
                if self.may_become_busy(state) && !limits.try_add_busy_connection() {
                    return Err("too many connections have requests in flight; retry later");
                }
            }
            // For an ordered request, reserve the position of its response in the send order.
            let is_ordered = handler == Handler::NodeInOrder;
            let position =
                if is_ordered { Some(state.order.reserve(&request.header)) } else { None };
            Ok(state.in_flight.add(Request {
                reply_to,
                position,
                bytes,
                name,
                deadline,
                watcher: None,
            }))
        })
    }

    /// Returns whether the next application request adds to the port's busy connections.
    fn may_become_busy(&self, state: &State) -> bool {
        self.guest.get().is_none() && !state.in_flight.has_application_requests()
    }

    /// Sends the response to a request, unless the request has expired.
    pub(super) fn respond(&self, sequence: u64, content: Content) {
        self.with_state(|state| self.finish_request(state, sequence, content));
    }

    /// Returns a channel that closes when the request expires, or this connection is dropped.
    pub(super) fn watch_request(&self, sequence: u64) -> oneshot::Receiver<()> {
        self.state.lock().in_flight.watch(sequence)
    }

    pub(super) fn expire_requests(&self, now: MonoTime) {
        let content = || match self.context.options.rpc_protocol {
            // A stream stays open until it gets a response.
            RpcProtocol::Grpc => Content::BoltStatus(ResponseStatus::TIMEOUT),
            RpcProtocol::Bolt => Content::Expired,
        };
        self.with_state(|state| {
            for sequence in state.in_flight.expired(now) {
                self.finish_request(state, sequence, content());
            }
        });
    }

    fn finish_request(&self, state: &mut State, sequence: u64, mut content: Content) {
        let Context { env, options, limits, .. } = &*self.context;
        let Some(request) = state.in_flight.remove(sequence) else { return };
        if request.name.is_some() && self.may_become_busy(state) {
            limits.remove_busy_connection();
        }

        let needs_more_memory = match &content {
            Content::User(message) => message.body.len() > request.bytes + REQUEST_OVERHEAD,
            _ => false,
        };
        if needs_more_memory {
            self.charge_memory(state);
            if !self.has_memory(state) {
                // Not `EBUSY`, which means that the request had no effect.
                let reason = "the response was dropped, because this client's requests and \
                              responses exceed its share of memory";
                content = Content::Error(Status::new(RaftError::EINTERNAL, reason));
            }
        }
        state.last_active_at = env.clock.now();
        // A response can reveal that the client is a group member. The kind is only ever upgraded:
        // from unidentified to client to member.
        state.kind = state.kind.max(content.connection_kind());

        let mut put =
            |response: Response| response.write_to(&mut state.out_queue, options.frame_limit());
        let response = Response { reply_to: request.reply_to, content };
        let Some(position) = request.position else {
            put(response);
            return;
        };
        state.order.fill(&position, response, put);
        // The budget would not see the key, which can be as long as a bolt header.
        if !state.is_member() {
            state.order.remove_if_idle(&position);
        }
    }

    /// Records a read or a write.
    pub(super) fn record_traffic(&self) {
        let now = self.context.env.clock.now().as_nanos();
        self.last_traffic_at.store(now, Ordering::Relaxed);
    }

    pub(super) fn last_traffic_at(&self) -> MonoTime {
        MonoTime::from_nanos(self.last_traffic_at.load(Ordering::Relaxed))
    }

    /// Counts and logs a bad request or frame.
    pub(super) fn report_bad_request(&self, kind: BadRequest, message: &str, detail: &str) {
        self.context.metrics.record_bad_request(kind);
        // A missing processor is normal while a group starts or moves, and the client receives an
        // error.
        let level = if kind == BadRequest::NoProcessor { Level::Info } else { Level::Warning };
        self.log(level, message, detail);
    }

    /// Logs a warning about the client, subject to the port's rate limit.
    pub(super) fn warn(&self, message: &str, detail: &str) {
        self.log(Level::Warning, message, detail);
    }

    fn log(&self, level: Level, message: &str, detail: &str) {
        let Context { env, log_limit, .. } = &*self.context;
        let Some(suppressed) = log_limit.try_acquire(env.clock.now()) else { return };
        let fields =
            slog::kv!("from" => &self.client_addr, "detail" => detail, "suppressed" => suppressed);
        match level {
            Level::Info => slog::info!(env.log, "{}", message; fields),
            _ => slog::warn!(env.log, "{}", message; fields),
        }
    }
}

impl Outbound for Connection {
    fn with_out_queue<R>(&self, f: impl FnOnce(&mut OutQueue) -> R) -> R {
        self.with_state(|state| f(&mut state.out_queue))
    }

    fn writer_wakeup(&self) -> &Notify {
        &self.writer_wakeup
    }

    fn record_written(&self, bytes: usize) {
        self.context.metrics.sent_bytes.add(bytes as u64);
        self.record_traffic();
    }
}

/// Timeout for a request that specifies none. Equal to SOFAJRaft's longest timeout.
const DEFAULT_REQUEST_TIMEOUT: Duration = Duration::from_secs(300);
/// Maximum number of leader addresses recorded per connection.
const MAX_LEADERS: usize = 8;
/// An estimate of the memory that a request in flight needs besides its bytes.
const REQUEST_OVERHEAD: usize = 1 << 10;
/// The bytes that each connection may hold even if its client has no memory left.
const RESERVED_BYTES: usize = 4 << 10;
/// Unsent bytes above which no more requests are read.
const PAUSE_READING_UNSENT_BYTES: usize = 4 << 20;
/// Unsent bytes above which the connection is closed, because the client is not reading.
pub(super) const MAX_UNSENT_BYTES: usize = 256 << 20;
