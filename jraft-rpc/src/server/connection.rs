//! A connection that a client opened to this server: its limits, and the answers that wait to leave (`Connection`).

use std::collections::BTreeSet;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use jraft_spi::Endpoint;
use jraft_spi::env::MonoTime;
use parking_lot::Mutex;
use tokio::sync::Notify;

use super::answer::{Answer, Content, ReplyTo};
use super::context::Context;
use super::meters::Fault;
use super::pairs::Pairs;
use super::places::{ConnectionKind, Place};
use super::progress::Progress;
use super::waiting::{Answered, Request, Waiting};
use crate::bolt::RequestFrame;
use crate::io::Badge;
use crate::link::Outlet;
use crate::out_queue::OutQueue;

/// A connection. Shared by its reader and writer and by the requests that are not answered yet.
pub(super) struct Connection {
    pub(super) context: Arc<Context>,
    /// The client, for log lines.
    pub(super) from: String,
    /// What its certificate tells, once it was greeted.
    pub(super) badge: OnceLock<Badge>,
    pub(super) state: Mutex<State>,
    wake_writer: Notify,
    /// Whether more requests may be read: not while too much is open or unsent.
    pub(super) has_room: AtomicBool,
    /// Told to the reader when there is room again.
    pub(super) room: Notify,
    pub(super) stop: Notify,
    /// When something was last read or written.
    last_traffic: AtomicU64,
}

pub(super) struct State {
    pub(super) out: OutQueue,
    pub(super) pairs: Pairs<Answer>,
    /// The addresses of the leaders that send heartbeats here: one, or some for a process with several addresses.
    leaders: BTreeSet<Endpoint>,
    pub(super) waiting: Waiting,
    pub(super) kind: ConnectionKind,
    /// The end of the last request; before the first, when the connection was accepted.
    last_active: MonoTime,
    /// Bytes that were read and are no complete frame yet.
    pub(super) buffered: usize,
    pub(super) progress: Progress,
    /// Bytes that the port counts as its own.
    pub(super) held: usize,
    /// It must make room for another one.
    pub(super) leaves: bool,
    /// Nothing is sent any more.
    ended: bool,
}

impl Connection {
    pub(super) fn new(context: Arc<Context>, from: String) -> Arc<Self> {
        let now = context.env.clock.now();
        Arc::new(Self {
            context,
            from,
            badge: OnceLock::new(),
            state: Mutex::new(State {
                out: OutQueue::default(),
                pairs: Pairs::new(),
                leaders: BTreeSet::new(),
                waiting: Waiting::default(),
                kind: ConnectionKind::Stranger,
                last_active: now,
                buffered: 0,
                progress: Progress::default(),
                held: 0,
                leaves: false,
                ended: false,
            }),
            wake_writer: Notify::new(),
            has_room: AtomicBool::new(true),
            room: Notify::new(),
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
    pub(super) fn leave(&self) {
        self.state.lock().leaves = true;
        self.stop();
    }

    /// Its place; none if it is leaving already.
    pub(super) fn place(&self) -> Option<Place> {
        let state = self.state.lock();
        let State { kind, last_active, .. } = *state;
        (!state.leaves).then(|| Place { kind, last_active, is_busy: state.waiting.len() > 0 })
    }

    /// A leader sends heartbeats on this connection.
    pub(super) fn note_leader(&self, leader: &Endpoint) {
        let leaders = &mut self.state.lock().leaders;
        if leaders.len() < MOST_LEADERS && !leaders.contains(leader) {
            leaders.insert(leader.clone());
        }
    }

    /// The connection has ended: later answers are dropped, and nodes hear that their leader may be gone.
    pub(super) fn end(&self) {
        self.forget(MonoTime::from_nanos(u64::MAX));
        let leaders = self.with_state(|state| {
            state.ended = true;
            state.pairs = Pairs::new();
            state.buffered = 0;
            std::mem::take(&mut state.leaders)
        });
        leaders.iter().for_each(|leader| self.context.raft.on_leader_disconnected(leader));
    }

    /// Changes the state, wakes the tasks that wait for the change, and tells the port how much this connection holds.
    pub(super) fn with_state<R>(&self, act: impl FnOnce(&mut State) -> R) -> R {
        let Context { options, totals, .. } = &*self.context;
        let mut state = self.state.lock();
        let result = act(&mut state);
        if state.ended {
            state.out = OutQueue::default();
        } else if state.out.has_queued() {
            self.wake_writer.notify_one();
        }
        let unsent = state.out.unsent();
        if unsent > MAX_UNSENT {
            self.stop();
        }
        let held = state.buffered + state.waiting.bytes + unsent;
        totals.count(std::mem::replace(&mut state.held, held), held);
        let has_room = state.waiting.len() < options.max_open_requests_per_connection as usize
            && state.waiting.bytes <= options.max_frame_bytes as usize
            && unsent <= MAX_UNSENT_TO_READ;
        if !self.has_room.swap(has_room, Ordering::AcqRel) && has_room {
            self.room.notify_one();
        }
        result
    }

    /// Keeps a request until it is answered, or the sender gives up; its number. None if too many connections wait for the application.
    pub(super) fn keep(&self, request: &RequestFrame, answered: Answered) -> Option<u64> {
        let Context { env, totals, .. } = &*self.context;
        // A request that is never answered must not hold its place for ever.
        let until = env.clock.now() + patience(request);
        let to = ReplyTo::of(request);
        let bytes = request.size();
        let of_application = answered == Answered::ByApplication;
        self.with_state(|state| {
            if of_application && state.waiting.of_application == 0 && !totals.begin_busy() {
                return None;
            }
            let in_order = answered == Answered::InOrder;
            let slot = in_order.then(|| state.pairs.take_slot(&request.header));
            Some(state.waiting.add(Request { to, slot, bytes, of_application, until }))
        })
    }

    /// Answers a request, unless it has expired.
    pub(super) fn answer(&self, number: u64, content: Content) {
        self.with_state(|state| self.finish(state, number, content));
    }

    /// Forgets the requests whose time is over.
    pub(super) fn forget(&self, now: MonoTime) {
        self.with_state(|state| {
            for number in state.waiting.expired(now) {
                self.finish(state, number, Content::Nothing);
            }
        });
    }

    fn finish(&self, state: &mut State, number: u64, content: Content) {
        let Context { env, options, totals, .. } = &*self.context;
        let Some(request) = state.waiting.remove(number) else { return };
        if request.of_application && state.waiting.of_application == 0 {
            totals.end_busy();
        }
        state.last_active = env.clock.now();
        state.kind = state.kind.max(content.kind());
        let mut put = |answer: Answer| answer.put(&mut state.out, options.max_frame_bytes as usize);
        let answer = Answer { to: request.to, content };
        match request.slot {
            Some(slot) => state.pairs.fill(&slot, answer, put),
            None => put(answer),
        }
    }

    /// Something was read or written.
    pub(super) fn note_traffic(&self) {
        let now = self.context.env.clock.now().as_nanos();
        self.last_traffic.store(now, Ordering::Relaxed);
    }

    pub(super) fn last_traffic(&self) -> MonoTime {
        MonoTime::from_nanos(self.last_traffic.load(Ordering::Relaxed))
    }

    /// Counts a bad request or frame, and writes a line about it.
    pub(super) fn blame(&self, fault: Fault, what: &str, detail: &str) {
        self.context.meters.count(fault);
        self.warn(what, detail);
    }

    /// A line about the client; at most one a second for the port.
    pub(super) fn warn(&self, what: &str, detail: &str) {
        let Context { env, log_limit, .. } = &*self.context;
        if let Some(suppressed) = log_limit.pass(env.clock.now()) {
            slog::warn!(env.log, "{}", what;
                "from" => &self.from, "detail" => detail, "suppressed" => suppressed);
        }
    }
}

impl Outlet for Connection {
    fn with_out<R>(&self, act: impl FnOnce(&mut OutQueue) -> R) -> R {
        self.with_state(|state| act(&mut state.out))
    }

    fn wake_writer(&self) -> &Notify {
        &self.wake_writer
    }

    fn note_written(&self, bytes: usize) {
        self.context.meters.sent_bytes.add(bytes as u64);
        self.note_traffic();
    }
}

/// How long the sender of a request waits for the answer.
fn patience(request: &RequestFrame) -> Duration {
    let told = u64::try_from(request.timeout_ms).ok().filter(|ms| *ms > 0);
    told.map_or(WITHOUT_TIMEOUT, Duration::from_millis)
}

/// How long a request without a timeout may take: the longest timeout of the reference.
const WITHOUT_TIMEOUT: Duration = Duration::from_secs(300);
/// Addresses of leaders that are remembered for a connection.
const MOST_LEADERS: usize = 8;
/// With more unsent answers than this, no further requests are read.
const MAX_UNSENT_TO_READ: usize = 4 << 20;
/// With more unsent answers than this, the other side does not read at all: the connection is closed.
pub(super) const MAX_UNSENT: usize = 256 << 20;
