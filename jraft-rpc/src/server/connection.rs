//! A connection that a client opened to this server: its limits, and the answers that wait to leave (`Connection`).

use std::collections::BTreeSet;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use jraft_spi::Endpoint;
use jraft_spi::env::MonoTime;
use parking_lot::Mutex;
use tokio::sync::Notify;

use super::context::Context;
use super::in_flight::{Handler, InFlight, Request};
use super::metrics::BadRequest;
use super::order::ResponseOrder;
use super::progress::FrameProgress;
use super::respond::{Content, ReplyTo, Response};
use super::slots::{ConnectionKind, Slot};
use crate::bolt::RequestFrame;
use crate::io::PeerIdentity;
use crate::out_queue::OutQueue;
use crate::stream_io::Outbound;

/// A connection. Shared by its reader and writer and by the requests that are not answered yet.
pub(super) struct Connection {
    pub(super) context: Arc<Context>,
    /// The client, for log lines.
    pub(super) from: String,
    /// What its certificate tells, once it was greeted.
    pub(super) peer: OnceLock<PeerIdentity>,
    pub(super) state: Mutex<State>,
    wake_writer: Notify,
    /// Whether more requests may be read: not while too much is open or unsent.
    pub(super) has_capacity: AtomicBool,
    /// Told to the reader when there is room again.
    pub(super) capacity_available: Notify,
    pub(super) stop: Notify,
    /// When something was last read or written.
    last_traffic: AtomicU64,
}

pub(super) struct State {
    pub(super) out: OutQueue,
    pub(super) order: ResponseOrder<Response>,
    /// The addresses of the leaders that send heartbeats here: one, or some for a process with several addresses.
    leaders: BTreeSet<Endpoint>,
    pub(super) in_flight: InFlight,
    pub(super) kind: ConnectionKind,
    /// The end of the last request; before the first, when the connection was accepted.
    last_active: MonoTime,
    /// Bytes that were read and are no complete frame yet.
    pub(super) buffered: usize,
    pub(super) progress: FrameProgress,
    /// Bytes that the port counts as its own.
    pub(super) held: usize,
    /// It must make room for another one.
    pub(super) is_evicted: bool,
    /// Nothing is sent any more.
    ended: bool,
}

impl Connection {
    pub(super) fn new(context: Arc<Context>, from: String) -> Arc<Self> {
        let now = context.env.clock.now();
        Arc::new(Self {
            context,
            from,
            peer: OnceLock::new(),
            state: Mutex::new(State {
                out: OutQueue::default(),
                order: ResponseOrder::new(),
                leaders: BTreeSet::new(),
                in_flight: InFlight::default(),
                kind: ConnectionKind::Unidentified,
                last_active: now,
                buffered: 0,
                progress: FrameProgress::default(),
                held: 0,
                is_evicted: false,
                ended: false,
            }),
            wake_writer: Notify::new(),
            has_capacity: AtomicBool::new(true),
            capacity_available: Notify::new(),
            stop: Notify::new(),
            last_traffic: AtomicU64::new(now.as_nanos()),
        })
    }

    /// Gives the connection one of the port's places.
    pub(super) fn admit(&self, kind: ConnectionKind) {
        let mut state = self.state.lock();
        state.kind = kind;
        state.last_active = self.context.env.clock.now();
    }

    /// Asks for its end.
    pub(super) fn stop(&self) {
        self.stop.notify_one();
    }

    /// Asks for its end, to make room for another connection.
    pub(super) fn evict(&self) {
        self.state.lock().is_evicted = true;
        self.stop();
    }

    /// Its place; none if it is leaving already.
    pub(super) fn slot(&self) -> Option<Slot> {
        let state = self.state.lock();
        let State { kind, last_active, .. } = *state;
        (!state.is_evicted).then(|| Slot { kind, last_active, is_busy: state.in_flight.len() > 0 })
    }

    /// A leader sends heartbeats on this connection.
    pub(super) fn record_leader(&self, leader: &Endpoint) {
        let leaders = &mut self.state.lock().leaders;
        if leaders.len() < MAX_LEADERS && !leaders.contains(leader) {
            leaders.insert(leader.clone());
        }
    }

    /// The connection has ended: later answers are dropped, and nodes hear that their leader may be gone.
    pub(super) fn end(&self) {
        self.expire_requests(MonoTime::from_nanos(u64::MAX));
        let leaders = self.with_state(|state| {
            state.ended = true;
            state.order = ResponseOrder::new();
            state.buffered = 0;
            std::mem::take(&mut state.leaders)
        });
        leaders.iter().for_each(|leader| self.context.raft.on_leader_disconnected(leader));
    }

    /// Changes the state, wakes the tasks that wait for the change, and tells the port how much this connection holds.
    pub(super) fn with_state<R>(&self, f: impl FnOnce(&mut State) -> R) -> R {
        let Context { options, limits, .. } = &*self.context;
        let mut state = self.state.lock();
        let result = f(&mut state);
        if state.ended {
            state.out = OutQueue::default();
        } else if state.out.has_queued() {
            self.wake_writer.notify_one();
        }
        let unsent = state.out.unsent();
        if unsent > MAX_UNSENT {
            self.stop();
        }
        let held = state.buffered + state.in_flight.bytes + unsent;
        limits.update_held(std::mem::replace(&mut state.held, held), held);
        let has_capacity = state.in_flight.len()
            < options.max_open_requests_per_connection as usize
            && state.in_flight.bytes <= options.max_frame_bytes as usize
            && unsent <= MAX_UNSENT_TO_READ;
        if !self.has_capacity.swap(has_capacity, Ordering::AcqRel) && has_capacity {
            self.capacity_available.notify_one();
        }
        result
    }

    /// Keeps a request until it is answered, or the sender gives up; its number. None if too many connections wait for the application.
    pub(super) fn track(&self, request: &RequestFrame, handler: Handler) -> Option<u64> {
        let Context { env, limits, .. } = &*self.context;
        // A request that is never answered must not hold its place for ever.
        let deadline = env.clock.now() + request_timeout(request);
        let to = ReplyTo::of(request);
        let bytes = request.size();
        let for_application = handler == Handler::Application;
        self.with_state(|state| {
            if for_application && state.in_flight.for_application == 0 && !limits.try_begin_busy() {
                return None;
            }
            let in_order = handler == Handler::NodeInOrder;
            let position = in_order.then(|| state.order.reserve(&request.header));
            Some(state.in_flight.add(Request { to, position, bytes, for_application, deadline }))
        })
    }

    /// Answers a request, unless it has expired.
    pub(super) fn respond(&self, number: u64, content: Content) {
        self.with_state(|state| self.finish(state, number, content));
    }

    /// Forgets the requests whose time is over.
    pub(super) fn expire_requests(&self, now: MonoTime) {
        self.with_state(|state| {
            for number in state.in_flight.expired(now) {
                self.finish(state, number, Content::Expired);
            }
        });
    }

    fn finish(&self, state: &mut State, number: u64, content: Content) {
        let Context { env, options, limits, .. } = &*self.context;
        let Some(request) = state.in_flight.remove(number) else { return };
        if request.for_application && state.in_flight.for_application == 0 {
            limits.end_busy();
        }
        state.last_active = env.clock.now();
        state.connection_kind = state.connection_kind.max(content.connection_kind());
        let mut put =
            |response: Response| response.put(&mut state.out, options.max_frame_bytes as usize);
        let response = Response { to: request.to, content };
        match request.position {
            Some(position) => state.order.fill(&position, response, put),
            None => put(response),
        }
    }

    /// Something was read or written.
    pub(super) fn record_traffic(&self) {
        let now = self.context.env.clock.now().as_nanos();
        self.last_traffic.store(now, Ordering::Relaxed);
    }

    pub(super) fn last_traffic(&self) -> MonoTime {
        MonoTime::from_nanos(self.last_traffic.load(Ordering::Relaxed))
    }

    /// Counts a bad request or frame, and writes a line about it.
    pub(super) fn report_bad_request(&self, kind: BadRequest, message: &str, detail: &str) {
        self.context.metrics.count(kind);
        self.warn(message, detail);
    }

    /// A line about the client; at most one a second for the port.
    pub(super) fn warn(&self, message: &str, detail: &str) {
        let Context { env, log_limit, .. } = &*self.context;
        if let Some(suppressed) = log_limit.try_acquire(env.clock.now()) {
            slog::warn!(env.log, "{}", message;
                "from" => &self.from, "detail" => detail, "suppressed" => suppressed);
        }
    }
}

impl Outbound for Connection {
    fn with_out<R>(&self, f: impl FnOnce(&mut OutQueue) -> R) -> R {
        self.with_state(|state| f(&mut state.out))
    }

    fn wake_writer(&self) -> &Notify {
        &self.wake_writer
    }

    fn record_written(&self, bytes: usize) {
        self.context.metrics.sent_bytes.add(bytes as u64);
        self.record_traffic();
    }
}

/// How long the sender of a request waits for the answer.
fn request_timeout(request: &RequestFrame) -> Duration {
    let timeout_ms = u64::try_from(request.timeout_ms).ok().filter(|ms| *ms > 0);
    timeout_ms.map_or(DEFAULT_REQUEST_TIMEOUT, Duration::from_millis)
}

/// How long a request without a timeout may take: the longest timeout of the reference.
const DEFAULT_REQUEST_TIMEOUT: Duration = Duration::from_secs(300);
/// Addresses of leaders that are remembered for a connection.
const MAX_LEADERS: usize = 8;
/// With more unsent answers than this, no further requests are read.
const MAX_UNSENT_TO_READ: usize = 4 << 20;
/// With more unsent answers than this, the other side does not read at all: the connection is closed.
pub(super) const MAX_UNSENT: usize = 256 << 20;
