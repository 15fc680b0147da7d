//! One connection to an endpoint, which is made again after a loss (`ConnectionPool`, `ReconnectManager`).
//!
//! A call is queued while there is a connection, or while the *first* attempt to make one runs (the first ever, and
//! the one right after a connection was lost): so the first votes after a start need no second round. If that attempt
//! fails, its calls and all later ones fail at once, as in the reference, until an attempt in the background succeeds.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicI32, AtomicU64, Ordering};
use std::time::Duration;

use jraft_spi::env::{Env, MonoTime};
use jraft_spi::metrics::Counter;
use jraft_spi::rpc::RpcError;
use jraft_spi::{Endpoint, RpcOptions};
use parking_lot::Mutex;
use tokio::sync::Notify;

use super::backoff::Backoff;
use super::pending_calls::{PendingCalls, Waiter};
use crate::bolt::MAX_PART_LEN;
use crate::convert::EncodedRequest;
use crate::io::Net;
use crate::observed_addrs::ObservedAddrs;
use crate::out_queue::OutQueue;
use crate::stream_io::Outbound;

/// What all connections of a client share.
pub(super) struct Shared {
    pub(super) env: Env,
    pub(super) net: Arc<dyn Net>,
    pub(super) options: RpcOptions,
    pub(super) observed_addrs: ObservedAddrs,
    /// Numbers requests over all connections, as the reference does.
    pub(super) next_id: AtomicI32,
}

/// A connection that is made when it is first used, and made anew while it is in use.
pub(super) struct Connection {
    pub(super) to: Endpoint,
    /// What it is for, in log lines.
    traffic_class: &'static str,
    pub(super) shared: Arc<Shared>,
    pub(super) state: Mutex<State>,
    wake_writer: Notify,
    /// Notified when a call expires earlier than the keeper would wake up.
    pub(super) wake_timer: Notify,
    pub(super) close: Notify,
    /// Notified when the process there says that it has no such node.
    pub(super) node_not_found: Notify,
    /// When something was last read.
    pub(super) last_read: AtomicU64,
    /// Whether a frame has arrived since it was made.
    pub(super) has_response: AtomicBool,
    /// How many bytes have left.
    written: AtomicU64,
    /// How many have arrived.
    pub(super) received: Counter,
    pub(super) failed: FailureCounters,
    /// The value of `written` when something was last read.
    written_at_last_read: AtomicU64,
    pub(super) signals: Arc<Signals>,
    /// The signals for the other connection to the same endpoint.
    pub(super) sibling: Arc<Signals>,
}

/// Counts calls that brought no answer.
#[derive(Debug, Default)]
pub(super) struct FailureCounters {
    pub(super) refused: Counter,
    pub(super) timed_out: Counter,
    pub(super) lost: Counter,
}

/// What the two connections to an endpoint tell each other.
#[derive(Debug, Default)]
pub(super) struct Signals {
    /// The endpoint may be gone: ask on this connection, too.
    pub(super) suspect: Notify,
    /// The other connection ended, since nothing was answered on it.
    pub(super) sibling_dead: Notify,
    /// The endpoint answers: if this connection is down, the next attempt need not wait.
    pub(super) reachable: Notify,
    /// Set when the other connection gets its first response, and cleared when an attempt of this
    /// one ends. The last connect error is then out of date, so calls wait for the next attempt.
    pub(super) reachable_again: AtomicBool,
}

pub(super) struct State {
    phase: Phase,
    pub(super) out: OutQueue,
    pub(super) calls: PendingCalls,
    last_used: MonoTime,
}

#[derive(Clone, Debug, PartialEq, Eq)]
enum Phase {
    /// No connection is needed.
    Idle,
    /// The first attempt runs: calls wait for it.
    Connecting,
    /// Connected.
    Up,
    /// Attempts are made in the background; calls fail with the error of the last one.
    Down(String),
    /// The client is gone.
    Closed,
}

impl Connection {
    pub(super) fn new(
        shared: Arc<Shared>,
        to: Endpoint,
        traffic_class: &'static str,
        [signals, sibling]: [&Arc<Signals>; 2],
    ) -> Arc<Self> {
        Arc::new(Self {
            to,
            traffic_class,
            shared,
            state: Mutex::new(State {
                phase: Phase::Idle,
                out: OutQueue::default(),
                calls: PendingCalls::default(),
                last_used: MonoTime::ZERO,
            }),
            wake_writer: Notify::new(),
            wake_timer: Notify::new(),
            close: Notify::new(),
            node_not_found: Notify::new(),
            last_read: AtomicU64::new(0),
            reachable: AtomicBool::new(false),
            written: AtomicU64::new(0),
            received: Counter::default(),
            failed: FailureCounters::default(),
            written_at_last_read: AtomicU64::new(0),
            signals: Arc::clone(signals),
            sibling: Arc::clone(sibling),
        })
    }

    /// Queues a call, or ends it at once.
    pub(super) fn send(
        self: &Arc<Self>,
        request: EncodedRequest,
        waiter: Waiter,
        timeout: Duration,
    ) {
        let now = self.now();
        let mut state = self.state.lock();
        state.last_used = now;
        let starts_task = state.phase == Phase::Idle;
        if starts_task {
            state.phase = Phase::Connecting;
        }
        if let Err(why) = self.check_send(&state, &request) {
            if starts_task {
                state.phase = Phase::Idle;
            }
            drop(state);
            return self.fail(waiter, RpcError::NotConnected { to: self.to.clone(), reason: why });
        }
        let id = self.free_id(&state.calls);
        let timeout_ms = i32::try_from(timeout.as_millis()).unwrap_or(i32::MAX).max(1);
        request.put(&mut state.out, id, timeout_ms);
        let is_earliest = state.calls.insert(id, now, timeout, waiter);
        drop(state);
        if starts_task {
            let task = ConnectionTask(Some(Arc::clone(self)));
            // Without the lock: a loop that has ended drops the keeper within this call.
            self.shared.env.spawn_on_loop("rpc-client", task.keep_connected());
        }
        self.wake_writer.notify_one();
        if is_earliest {
            self.wake_timer.notify_one();
        }
    }

    /// Ends a call without an answer.
    pub(super) fn fail(&self, waiter: Waiter, error: RpcError) {
        let count = match error {
            RpcError::NotConnected { .. } => &self.failed.refused,
            RpcError::TimedOut { .. } => &self.failed.timed_out,
            _ => &self.failed.lost,
        };
        count.add(1);
        waiter.fail(error);
    }

    pub(super) fn is_idle(&self) -> bool {
        self.state.lock().phase == Phase::Idle
    }

    /// Closes the connection for good.
    pub(super) fn close(&self) {
        self.fail_all(Phase::Closed, "the client is closed");
        self.close.notify_one();
    }

    /// Something was read.
    pub(super) fn record_read(&self, now: MonoTime) {
        self.last_read.store(now.as_nanos(), Ordering::Relaxed);
        self.written_at_last_read.store(self.written(), Ordering::Relaxed);
    }

    /// How many bytes have left, since the client exists.
    pub(super) fn written(&self) -> u64 {
        self.written.load(Ordering::Relaxed)
    }

    /// How many of them since something was last read.
    pub(super) fn written_since_last_read(&self) -> u64 {
        self.written() - self.written_at_last_read.load(Ordering::Relaxed)
    }

    pub(super) fn now(&self) -> MonoTime {
        self.shared.env.clock.now()
    }

    pub(super) fn next_id(&self) -> i32 {
        self.shared.next_id.fetch_add(1, Ordering::Relaxed)
    }

    fn free_id(&self, calls: &PendingCalls) -> i32 {
        loop {
            let id = self.next_id();
            if !calls.contains(id) {
                return id;
            }
        }
    }

    /// Why a call cannot be queued.
    fn check_send(&self, state: &State, request: &EncodedRequest) -> Result<(), String> {
        let limit = match &state.phase {
            Phase::Up => MAX_UNSENT,
            Phase::Connecting => MAX_UNSENT_CONNECTING,
            Phase::Down(_) if self.signals.reachable_again.load(Ordering::Relaxed) => {
                MAX_UNSENT_CONNECTING
            }
            Phase::Down(why) => return Err(why.clone()),
            Phase::Idle | Phase::Closed => return Err("the client is closed".to_owned()),
        };
        if state.out.unsent() > limit {
            return Err(format!("write overflow: {} bytes are not sent yet", state.out.unsent()));
        }
        if state.calls.len() >= MAX_CALLS {
            return Err(format!("{MAX_CALLS} calls wait for their answers"));
        }
        let max_content = self.shared.options.max_frame_bytes as usize;
        if request.content_len() > max_content || request.class_len() > MAX_PART_LEN {
            return Err(format!(
                "a request of {} bytes is longer than max_frame_bytes",
                request.content_len()
            ));
        }
        Ok(())
    }

    /// Connects, and connects again, as long as the endpoint is in use.
    async fn keep_connected(&self) {
        let purpose = format!("connections for {} to {}", self.traffic_class, self.to);
        let mut backoff = Backoff::new(self.shared.env.rng.stream(&purpose));
        let mut not_before = MonoTime::ZERO;
        loop {
            let session = tokio::select! {
                biased;
                () = self.close.notified() => return,
                session = self.run_session(not_before) => session,
            };
            not_before = session.started + backoff.min_delay();
            let idle_timeout = if session.was_healthy {
                backoff.reset();
                // Calls wait for the next attempt, which is made at once.
                let had_calls = self.fail_all(Phase::Connecting, &session.why);
                if had_calls { RETRY_WINDOW } else { RECONNECT_WINDOW }
            } else {
                self.fail_all(Phase::Down(session.why), "");
                tokio::select! {
                    biased;
                    () = self.close.notified() => return,
                    () = self.signals.reachable.notified() => {}
                    () = self.shared.env.sleep(backoff.next_delay()) => {}
                }
                RETRY_WINDOW
            };
            if self.go_idle_if_unused(idle_timeout) {
                return;
            }
        }
    }

    /// The connection is up.
    pub(super) fn mark_up(&self) {
        self.record_read(self.now());
        self.reachable.store(false, Ordering::Relaxed);
        let mut state = self.state.lock();
        if state.phase == Phase::Closed {
            return;
        }
        state.phase = Phase::Up;
        drop(state);
        slog::info!(self.shared.env.log, "connected"; "to" => %self.to, "for" => self.traffic_class);
    }

    /// The other side has heard none of the calls: they fail as if there had been no connection.
    pub(super) fn mark_nothing_delivered(&self) {
        let mut state = self.state.lock();
        if state.phase == Phase::Up {
            state.phase = Phase::Connecting;
        }
    }

    /// The connection has ended: its calls fail, and what was not sent is dropped. Returns whether there were calls.
    fn fail_all(&self, next: Phase, why: &str) -> bool {
        let mut state = self.state.lock();
        if state.phase == Phase::Closed {
            return false;
        }
        let why = match &next {
            Phase::Down(why) => why.clone(),
            _ => why.to_owned(),
        };
        // The end of the client itself is not logged: the logger may have ended, too.
        let should_log = matches!(next, Phase::Connecting | Phase::Down(_));
        let before = std::mem::replace(&mut state.phase, next);
        self.signals.reachable_again.store(false, Ordering::Relaxed);
        state.out = OutQueue::default();
        let waiters = state.calls.drain();
        drop(state);
        let to = &self.to;
        let log = &self.shared.env.log;
        match before {
            Phase::Up if should_log => {
                slog::info!(log, "connection lost"; "to" => %to, "for" => self.traffic_class, "why" => &why);
            }
            Phase::Connecting if should_log => {
                slog::info!(log, "cannot connect"; "to" => %to, "for" => self.traffic_class, "why" => &why);
            }
            _ => {}
        }
        let had_calls = !waiters.is_empty();
        for waiter in waiters {
            let to = to.clone();
            let why = why.clone();
            let error = if before == Phase::Up {
                RpcError::ConnectionLost { to, reason: why }
            } else {
                RpcError::NotConnected { to, reason: why }
            };
            self.fail(waiter, error);
        }
        had_calls
    }

    /// Gives up if there was no call for so long; the next call connects again.
    fn go_idle_if_unused(&self, idle_timeout: Duration) -> bool {
        let now = self.now();
        let mut state = self.state.lock();
        if state.phase == Phase::Closed {
            return true;
        }
        let is_unused = now.since(state.last_used) >= idle_timeout && state.calls.len() == 0;
        if is_unused {
            state.phase = Phase::Idle;
        }
        is_unused
    }
}

/// The task of a connection. Without it no call expires, so it ends the calls when it is dropped, for example with its loop.
struct ConnectionTask(Option<Arc<Connection>>);

impl ConnectionTask {
    async fn keep_connected(mut self) {
        if let Some(connection) = &self.0 {
            connection.keep_connected().await;
        }
        // The task ended by itself, and another one may have begun since.
        self.0 = None;
    }
}

impl Drop for ConnectionTask {
    fn drop(&mut self) {
        if let Some(connection) = self.0.take() {
            // Not closed for good: after a panic, for example, the next call connects again.
            connection.fail_all(Phase::Idle, "the loop of the client has ended");
        }
    }
}

impl Outbound for Connection {
    fn with_out<R>(&self, f: impl FnOnce(&mut OutQueue) -> R) -> R {
        f(&mut self.state.lock().out)
    }

    fn wake_writer(&self) -> &Notify {
        &self.wake_writer
    }

    fn record_written(&self, bytes: usize) {
        self.written.fetch_add(bytes as u64, Ordering::Relaxed);
    }
}

/// With more unsent bytes than this, calls fail.
const MAX_UNSENT: usize = 64 << 20;
/// The same while the first attempt to connect runs.
const MAX_UNSENT_CONNECTING: usize = 4 << 20;
/// Calls that may wait for answers at a time.
const MAX_CALLS: usize = 65_536;
/// A connection that was lost while it had nothing to do is made again only within this time after the last call. A
/// server with too many connections closes those that rest (after the same time), and must not get them back at once.
const RECONNECT_WINDOW: Duration = Duration::from_secs(1);
/// If attempts fail, they go on for so long after the last call.
const RETRY_WINDOW: Duration = Duration::from_secs(60);
