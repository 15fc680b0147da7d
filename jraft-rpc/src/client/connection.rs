//! A client connection that reconnects on its own. Corresponds to `ConnectionPool` and
//! `ReconnectManager` in SOFABolt, the RPC library of SOFAJRaft.
//!
//! A *session* is one connection attempt and, if it succeeds, the lifetime of its socket. A client
//! has one connection to each endpoint per traffic class. These connections are *siblings*.
//!
//! Calls are queued while the connection is up, and during the first attempt to connect after the
//! connection was idle or lost. The first vote requests after startup therefore wait for the
//! connection instead of failing. If that attempt fails, the queued calls and all later ones fail
//! immediately, as in SOFAJRaft, until a background attempt succeeds.
//!
//! The queue is bounded: a server that stops reading causes calls to fail (backpressure).
//!
//! The tests `first_calls_wait_for_connection`, `calls_fail_fast_while_reconnecting_in_background`
//! and `stalled_server_causes_backpressure` check these rules.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicI32, AtomicU64, Ordering};
use std::time::Duration;

use jraft_spi::env::{Env, MonoTime};
use jraft_spi::metrics::Counter;
use jraft_spi::rpc::RpcError;
use jraft_spi::{Endpoint, RuntimeOptions};
use parking_lot::Mutex;
use tokio::sync::Notify;

use super::backoff::Backoff;
use super::failure::Failure;
use super::peer::TrafficClass;
use super::pending_calls::{PendingCalls, Waiter};
use super::resolver::Resolver;
use crate::bolt::MAX_PART_LEN;
use crate::convert::EncodedRequest;
use crate::io::Net;
use crate::member_names::MemberNames;
use crate::observed_addrs::ObservedAddrs;
use crate::out_queue::OutQueue;
use crate::stream_io::Outbound;

/// State shared by all connections of a client.
pub(super) struct Shared {
    pub(super) env: Env,
    pub(super) net: Arc<dyn Net>,
    pub(super) options: RuntimeOptions,
    pub(super) observed_addrs: ObservedAddrs,
    pub(super) member_names: MemberNames,
    /// Whether every endpoint that this client calls is the name of a member.
    pub(super) calls_only_members: bool,
    /// The next request ID. As in SOFAJRaft, all connections share one sequence.
    pub(super) next_id: AtomicI32,
}

/// A connection that opens on first use and reconnects for as long as it is used.
pub(super) struct Connection {
    pub(super) to: Endpoint,
    pub(super) traffic_class: TrafficClass,
    pub(super) shared: Arc<Shared>,
    pub(super) resolver: Resolver,
    pub(super) state: Mutex<State>,
    writer_wakeup: Notify,
    /// Notified when a new call has an earlier deadline than all pending calls.
    pub(super) timer_wakeup: Notify,
    pub(super) close_signal: Notify,
    /// The time of the last read, in [`MonoTime`] nanoseconds.
    pub(super) last_read_at: AtomicU64,
    /// Whether a frame has been received in the current session.
    pub(super) has_received_frame: AtomicBool,
    written_bytes: AtomicU64,
    pub(super) received_bytes: Counter,
    pub(super) failures: FailureCounters,
    written_at_last_read: AtomicU64,
    pub(super) signals: Arc<LivenessSignals>,
    /// The signals of the siblings, which are the other connections to the same endpoint.
    pub(super) sibling_signals: [Arc<LivenessSignals>; 2],
}

/// Counts of calls that ended without a response.
#[derive(Debug, Default)]
pub(super) struct FailureCounters {
    pub(super) not_connected: Counter,
    pub(super) timed_out: Counter,
    pub(super) lost: Counter,
}

/// Liveness information that the connections to an endpoint exchange.
#[derive(Debug, Default)]
pub(super) struct LivenessSignals {
    /// Notified when the endpoint may be unreachable. The connection that owns these signals then
    /// sends a heartbeat to check.
    pub(super) suspect: Notify,
    /// Notified when the sibling was closed because it was unresponsive.
    pub(super) sibling_dead: Notify,
    /// Notified when the sibling receives a response. This connection then retries without waiting
    /// for its backoff.
    pub(super) reachable: Notify,
    /// Set when the sibling receives the first response of a session, and cleared when a session of
    /// this connection ends. While it is set, the error from this connection's last attempt is
    /// considered out of date. New calls therefore wait for the next attempt instead of failing
    /// with that error.
    pub(super) reachable_again: AtomicBool,
    /// Whether the last response to a Raft heartbeat on this connection came from SOFAJRaft.
    pub(super) is_sofajraft_follower: AtomicBool,
}

pub(super) struct State {
    phase: Phase,
    pub(super) out_queue: OutQueue,
    pub(super) calls: PendingCalls,
    last_used_at: MonoTime,
}

#[derive(Clone, Debug, PartialEq, Eq)]
enum Phase {
    /// The connection is unused, and no task is running.
    Idle,
    /// The first attempt is in progress, and calls are queued.
    Connecting,
    Up,
    /// The connection is retried in the background. Calls fail with the error of the last attempt.
    Down(Failure),
    /// The client was dropped.
    Closed,
}

impl Connection {
    pub(super) fn new(
        shared: Arc<Shared>,
        to: Endpoint,
        traffic_class: TrafficClass,
        signals: &Arc<LivenessSignals>,
        sibling_signals: [&Arc<LivenessSignals>; 2],
        resolver: Resolver,
    ) -> Arc<Self> {
        Arc::new(Self {
            to,
            traffic_class,
            shared,
            resolver,
            state: Mutex::new(State {
                phase: Phase::Idle,
                out_queue: OutQueue::default(),
                calls: PendingCalls::default(),
                last_used_at: MonoTime::ZERO,
            }),
            writer_wakeup: Notify::new(),
            timer_wakeup: Notify::new(),
            close_signal: Notify::new(),
            last_read_at: AtomicU64::new(0),
            has_received_frame: AtomicBool::new(false),
            written_bytes: AtomicU64::new(0),
            received_bytes: Counter::default(),
            failures: FailureCounters::default(),
            written_at_last_read: AtomicU64::new(0),
            signals: Arc::clone(signals),
            sibling_signals: sibling_signals.map(Arc::clone),
        })
    }

    /// Queues a call, or fails it immediately.
    pub(super) fn send(
        self: &Arc<Self>,
        request: EncodedRequest,
        waiter: Waiter,
        timeout: Duration,
    ) {
        let now = self.now();
        let mut state = self.state.lock();
        state.last_used_at = now;
        let must_spawn_task = state.phase == Phase::Idle;
        if must_spawn_task {
            state.phase = Phase::Connecting;
        }
        if let Err(reason) = self.check_send(&state, &request) {
            if must_spawn_task {
                state.phase = Phase::Idle;
            }
            drop(state);
            let maybe_sent = false;
            self.fail(waiter, reason.into_rpc_error(self.to.clone(), maybe_sent));
            return;
        }

        let id = self.unused_id(&state.calls);
        let timeout_ms = i32::try_from(timeout.as_millis()).unwrap_or(i32::MAX).max(1);
        request.put(&mut state.out_queue, id, timeout_ms);
        let is_earliest = state.calls.insert(id, now, timeout, waiter);
        drop(state);
        if must_spawn_task {
            let task = ConnectionTask(Some(Arc::clone(self)));
            // The `state` lock must not be held here. If the event loop has stopped, this call
            // drops the task, whose destructor takes the lock.
            self.shared.env.spawn_on_loop("rpc-client", task.keep_connected());
        }
        self.writer_wakeup.notify_one();
        if is_earliest {
            self.timer_wakeup.notify_one();
        }
    }

    /// Fails a call and counts the failure.
    pub(super) fn fail(&self, waiter: Waiter, error: RpcError) {
        let counter = match error {
            _ if error.is_not_sent() => &self.failures.not_connected,
            RpcError::TimedOut { .. } => &self.failures.timed_out,
            _ => &self.failures.lost,
        };
        counter.add(1);
        waiter.fail(error);
    }

    pub(super) fn is_idle(&self) -> bool {
        self.state.lock().phase == Phase::Idle
    }

    /// Closes the connection permanently.
    pub(super) fn close(&self) {
        self.fail_all(Phase::Closed, "the client is closed");
        self.close_signal.notify_one();
    }

    pub(super) fn record_data_received(&self, now: MonoTime) {
        self.last_read_at.store(now.as_nanos(), Ordering::Relaxed);
        self.written_at_last_read.store(self.written_bytes(), Ordering::Relaxed);
    }

    /// Returns the total number of bytes written, over all sessions.
    pub(super) fn written_bytes(&self) -> u64 {
        self.written_bytes.load(Ordering::Relaxed)
    }

    pub(super) fn written_since_last_read(&self) -> u64 {
        self.written_bytes() - self.written_at_last_read.load(Ordering::Relaxed)
    }

    pub(super) fn now(&self) -> MonoTime {
        self.shared.env.clock.now()
    }

    pub(super) fn next_id(&self) -> i32 {
        self.shared.next_id.fetch_add(1, Ordering::Relaxed)
    }

    fn unused_id(&self, calls: &PendingCalls) -> i32 {
        loop {
            let id = self.next_id();
            if !calls.contains(id) {
                return id;
            }
        }
    }

    /// Checks that a call can be queued.
    fn check_send(&self, state: &State, request: &EncodedRequest) -> Result<(), Failure> {
        let limit = match &state.phase {
            Phase::Up => MAX_UNSENT_BYTES,
            Phase::Connecting => MAX_UNSENT_BYTES_CONNECTING,
            Phase::Down(_) if self.signals.reachable_again.load(Ordering::Relaxed) => {
                MAX_UNSENT_BYTES_CONNECTING
            }
            Phase::Down(reason) => return Err(reason.clone()),
            Phase::Idle | Phase::Closed => return Err("the client is closed".into()),
        };
        if state.out_queue.unsent_bytes() > limit {
            return Err(format!(
                "write queue is full: {} bytes unsent",
                state.out_queue.unsent_bytes()
            )
            .into());
        }
        if state.calls.len() >= MAX_CALLS {
            return Err(format!("too many calls in flight (limit {MAX_CALLS})").into());
        }
        let max_content = self.shared.options.frame_limit();
        // In the bolt protocol, a frame names the Java class of its request.
        if request.content_len() > max_content || request.class_len() > MAX_PART_LEN {
            return Err(format!(
                "request of {} bytes exceeds `max_frame_bytes`",
                request.content_len()
            )
            .into());
        }
        Ok(())
    }

    /// Connects and reconnects until the connection is closed or no longer used.
    async fn keep_connected(&self) {
        let rng_stream_name =
            format!("connections for {} to {}", self.traffic_class.name(), self.to);
        let mut backoff = Backoff::new(self.shared.env.rng.stream(&rng_stream_name));
        let mut not_before = MonoTime::ZERO;
        loop {
            let session = tokio::select! {
                biased;
                () = self.close_signal.notified() => return,
                session = self.run_session(not_before) => session,
            };
            not_before = session.started_at + backoff.min_delay();
            // A session was healthy if it received a frame or stayed open for a minimum duration.
            let idle_timeout = if session.was_healthy {
                backoff.reset();
                // Reconnect without backoff, and queue calls in the meantime.
                let had_calls = self.fail_all(Phase::Connecting, session.reason);
                if had_calls { RETRY_WINDOW } else { RECONNECT_WINDOW }
            } else {
                self.fail_all(Phase::Down(session.reason.clone()), session.reason);
                tokio::select! {
                    biased;
                    () = self.close_signal.notified() => return,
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

    pub(super) fn mark_connected(&self) {
        self.record_data_received(self.now());
        self.has_received_frame.store(false, Ordering::Relaxed);
        let mut state = self.state.lock();
        if state.phase == Phase::Closed {
            return;
        }
        state.phase = Phase::Up;
        drop(state);
        slog::info!(self.shared.env.log, "connected";
            "to" => %self.to, "kind" => self.traffic_class.name());
    }

    /// Marks the pending calls as not delivered to the server, by changing the phase from `Up` to
    /// `Connecting`. In any phase but `Up`, `fail_all` reports the calls as not sent.
    pub(super) fn mark_calls_undelivered(&self) {
        let mut state = self.state.lock();
        if state.phase == Phase::Up {
            state.phase = Phase::Connecting;
        }
    }

    /// Enters `next_phase`, discards unsent data and fails all pending calls with `reason`. Returns
    /// whether any call was pending.
    fn fail_all(&self, next_phase: Phase, reason: impl Into<Failure>) -> bool {
        let mut state = self.state.lock();
        if state.phase == Phase::Closed {
            return false;
        }
        let reason: Failure = reason.into();
        // Client shutdown is not logged, because the logger may already have stopped.
        let should_log = matches!(next_phase, Phase::Connecting | Phase::Down(_));
        let previous_phase = std::mem::replace(&mut state.phase, next_phase);
        self.signals.reachable_again.store(false, Ordering::Relaxed);
        state.out_queue = OutQueue::default();
        let waiters = state.calls.drain();
        drop(state);

        let to = &self.to;
        let log = &self.shared.env.log;
        match previous_phase {
            Phase::Up if should_log => {
                slog::info!(log, "connection lost";
                    "to" => %to, "kind" => self.traffic_class.name(), "reason" => %reason);
            }
            Phase::Connecting if should_log => {
                slog::info!(log, "cannot connect";
                    "to" => %to, "kind" => self.traffic_class.name(), "reason" => %reason);
            }
            _ => {}
        }
        let had_calls = !waiters.is_empty();
        let maybe_sent = previous_phase == Phase::Up;
        for waiter in waiters {
            self.fail(waiter, reason.clone().into_rpc_error(to.clone(), maybe_sent));
        }
        had_calls
    }

    /// Becomes idle if no call was made within `idle_timeout`. The next call reconnects.
    ///
    /// Returns whether the task should stop.
    fn go_idle_if_unused(&self, idle_timeout: Duration) -> bool {
        let now = self.now();
        let mut state = self.state.lock();
        if state.phase == Phase::Closed {
            return true;
        }
        let is_unused = now.since(state.last_used_at) >= idle_timeout && state.calls.len() == 0;
        if is_unused {
            state.phase = Phase::Idle;
        }
        is_unused
    }
}

/// The background task of a connection.
///
/// This task enforces the timeouts of calls. If it is dropped early, for example when the event
/// loop stops, it fails the pending calls, because they would otherwise wait forever.
struct ConnectionTask(Option<Arc<Connection>>);

impl ConnectionTask {
    async fn keep_connected(mut self) {
        if let Some(connection) = &self.0 {
            connection.keep_connected().await;
        }
        // Disarm `Drop`: the task finished normally, and a new one may already be running.
        self.0 = None;
    }
}

impl Drop for ConnectionTask {
    fn drop(&mut self) {
        if let Some(connection) = self.0.take() {
            // The phase is `Idle` rather than `Closed`, so that the next call reconnects, for
            // example after a panic.
            connection.fail_all(Phase::Idle, "the client's event loop has stopped");
        }
    }
}

impl Outbound for Connection {
    fn with_out_queue<R>(&self, f: impl FnOnce(&mut OutQueue) -> R) -> R {
        f(&mut self.state.lock().out_queue)
    }

    fn writer_wakeup(&self) -> &Notify {
        &self.writer_wakeup
    }

    fn record_written(&self, bytes: usize) {
        self.written_bytes.fetch_add(bytes as u64, Ordering::Relaxed);
    }
}

/// Maximum unsent bytes before new calls fail.
const MAX_UNSENT_BYTES: usize = 64 << 20;
/// Maximum unsent bytes while connecting.
const MAX_UNSENT_BYTES_CONNECTING: usize = 4 << 20;
/// Maximum number of calls in flight.
const MAX_CALLS: usize = 65_536;
/// If a connection is lost while no call is in flight, it reconnects only if it was used within
/// this period. A server at its connection limit evicts connections that have been idle for this
/// long. An evicted connection therefore stays closed until its next call, instead of immediately
/// counting toward the server's limit again.
const RECONNECT_WINDOW: Duration = Duration::from_secs(1);
/// How long after the last call to keep retrying a failed connection.
const RETRY_WINDOW: Duration = Duration::from_secs(60);
