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
use super::table::{Table, Waiter};
use crate::bolt::MAX_PART;
use crate::convert::EncodedRequest;
use crate::io::Net;
use crate::link::Outlet;
use crate::out_queue::OutQueue;
use crate::sightings::Sightings;

/// What all connections of a client share.
pub(super) struct Shared {
    pub(super) env: Env,
    pub(super) net: Arc<dyn Net>,
    pub(super) options: RpcOptions,
    pub(super) sightings: Sightings,
    /// Numbers requests over all connections, as the reference does.
    pub(super) next_id: AtomicI32,
}

/// A connection that is made when it is first used, and made anew while it is in use.
pub(super) struct Connection {
    pub(super) to: Endpoint,
    /// What it is for, in log lines.
    carries: &'static str,
    pub(super) shared: Arc<Shared>,
    pub(super) state: Mutex<State>,
    wake_writer: Notify,
    /// Notified when a call expires earlier than the keeper would wake up.
    pub(super) wake_keeper: Notify,
    pub(super) close: Notify,
    /// Notified when the process there says that it has no such node.
    pub(super) no_node: Notify,
    /// When something was last read.
    pub(super) last_read: AtomicU64,
    /// Whether a frame has arrived since it was made.
    pub(super) answers: AtomicBool,
    /// How many bytes have left.
    written: AtomicU64,
    /// How many have arrived.
    pub(super) received: Counter,
    pub(super) failed: Failed,
    /// The value of `written` when something was last read.
    confirmed: AtomicU64,
    pub(super) signals: Arc<Signals>,
    /// The signals for the other connection to the same endpoint.
    pub(super) other: Arc<Signals>,
}

/// Counts calls that brought no answer.
#[derive(Debug, Default)]
pub(super) struct Failed {
    pub(super) refused: Counter,
    pub(super) timed_out: Counter,
    pub(super) lost: Counter,
}

/// What the two connections to an endpoint tell each other.
#[derive(Debug, Default)]
pub(super) struct Signals {
    /// The endpoint may be gone: ask on this connection, too.
    pub(super) doubt: Notify,
    /// The other connection ended, since nothing was answered on it.
    pub(super) gone: Notify,
    /// The endpoint answers: if this connection is down, the next attempt need not wait.
    pub(super) answers: Notify,
    /// Set when the other connection gets its first response, and cleared when an attempt of this
    /// one ends. The last connect error is then out of date, so calls wait for the next attempt.
    pub(super) reachable_again: AtomicBool,
}

pub(super) struct State {
    phase: Phase,
    pub(super) out: OutQueue,
    pub(super) table: Table,
    last_used: MonoTime,
}

#[derive(Clone, Debug, PartialEq, Eq)]
enum Phase {
    /// No connection is needed.
    Idle,
    /// The first attempt runs: calls wait for it.
    First,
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
        carries: &'static str,
        [signals, other]: [&Arc<Signals>; 2],
    ) -> Arc<Self> {
        Arc::new(Self {
            to,
            carries,
            shared,
            state: Mutex::new(State {
                phase: Phase::Idle,
                out: OutQueue::default(),
                table: Table::default(),
                last_used: MonoTime::ZERO,
            }),
            wake_writer: Notify::new(),
            wake_keeper: Notify::new(),
            close: Notify::new(),
            no_node: Notify::new(),
            last_read: AtomicU64::new(0),
            answers: AtomicBool::new(false),
            written: AtomicU64::new(0),
            received: Counter::default(),
            failed: Failed::default(),
            confirmed: AtomicU64::new(0),
            signals: Arc::clone(signals),
            other: Arc::clone(other),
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
        let begins = state.phase == Phase::Idle;
        if begins {
            state.phase = Phase::First;
        }
        if let Err(why) = self.check(&state, &request) {
            if begins {
                state.phase = Phase::Idle;
            }
            drop(state);
            return self.fail(waiter, RpcError::NotConnected { to: self.to.clone(), reason: why });
        }
        let id = self.free_id(&state.table);
        let timeout_ms = i32::try_from(timeout.as_millis()).unwrap_or(i32::MAX).max(1);
        request.put(&mut state.out, id, timeout_ms);
        let is_next = state.table.insert(id, now, timeout, waiter);
        drop(state);
        if begins {
            let keeper = Keeper(Some(Arc::clone(self)));
            // Without the lock: a loop that has ended drops the keeper within this call.
            self.shared.env.spawn_on_loop("rpc-client", keeper.keep_connected());
        }
        self.wake_writer.notify_one();
        if is_next {
            self.wake_keeper.notify_one();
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
        self.end(Phase::Closed, "the client is closed");
        self.close.notify_one();
    }

    /// Something was read.
    pub(super) fn note_read(&self, now: MonoTime) {
        self.last_read.store(now.as_nanos(), Ordering::Relaxed);
        self.confirmed.store(self.written(), Ordering::Relaxed);
    }

    /// How many bytes have left, since the client exists.
    pub(super) fn written(&self) -> u64 {
        self.written.load(Ordering::Relaxed)
    }

    /// How many of them since something was last read.
    pub(super) fn unconfirmed(&self) -> u64 {
        self.written() - self.confirmed.load(Ordering::Relaxed)
    }

    pub(super) fn now(&self) -> MonoTime {
        self.shared.env.clock.now()
    }

    pub(super) fn next_id(&self) -> i32 {
        self.shared.next_id.fetch_add(1, Ordering::Relaxed)
    }

    fn free_id(&self, table: &Table) -> i32 {
        loop {
            let id = self.next_id();
            if !table.contains(id) {
                return id;
            }
        }
    }

    /// Why a call cannot be queued.
    fn check(&self, state: &State, request: &EncodedRequest) -> Result<(), String> {
        let limit = match &state.phase {
            Phase::Up => MAX_UNSENT,
            Phase::First => MAX_UNSENT_FIRST,
            Phase::Down(_) if self.signals.reachable_again.load(Ordering::Relaxed) => {
                MAX_UNSENT_FIRST
            }
            Phase::Down(why) => return Err(why.clone()),
            Phase::Idle | Phase::Closed => return Err("the client is closed".to_owned()),
        };
        if state.out.unsent() > limit {
            return Err(format!("write overflow: {} bytes are not sent yet", state.out.unsent()));
        }
        if state.table.len() >= MAX_CALLS {
            return Err(format!("{MAX_CALLS} calls wait for their answers"));
        }
        let max_content = self.shared.options.max_frame_bytes as usize;
        if request.content_len() > max_content || request.class_len() > MAX_PART {
            return Err(format!(
                "a request of {} bytes is longer than max_frame_bytes",
                request.content_len()
            ));
        }
        Ok(())
    }

    /// Connects, and connects again, as long as the endpoint is in use.
    async fn keep_connected(&self) {
        let purpose = format!("connections for {} to {}", self.carries, self.to);
        let mut backoff = Backoff::new(self.shared.env.rng.stream(&purpose));
        let mut not_before = MonoTime::ZERO;
        loop {
            let life = tokio::select! {
                biased;
                () = self.close.notified() => return,
                life = self.live(not_before) => life,
            };
            not_before = life.began + backoff.shortest();
            let keep = if life.was_of_use {
                backoff.succeeded();
                // Calls wait for the next attempt, which is made at once.
                let was_used = self.end(Phase::First, &life.why);
                if was_used { KEEP_TRYING } else { KEEP_CONNECTED }
            } else {
                self.end(Phase::Down(life.why), "");
                tokio::select! {
                    biased;
                    () = self.close.notified() => return,
                    () = self.signals.answers.notified() => {}
                    () = self.shared.env.sleep(backoff.failed()) => {}
                }
                KEEP_TRYING
            };
            if self.rest(keep) {
                return;
            }
        }
    }

    /// The connection is up.
    pub(super) fn note_up(&self) {
        self.note_read(self.now());
        self.answers.store(false, Ordering::Relaxed);
        let mut state = self.state.lock();
        if state.phase == Phase::Closed {
            return;
        }
        state.phase = Phase::Up;
        drop(state);
        slog::info!(self.shared.env.log, "connected"; "to" => %self.to, "for" => self.carries);
    }

    /// The other side has heard none of the calls: they fail as if there had been no connection.
    pub(super) fn note_unheard(&self) {
        let mut state = self.state.lock();
        if state.phase == Phase::Up {
            state.phase = Phase::First;
        }
    }

    /// The connection has ended: its calls fail, and what was not sent is dropped. Returns whether there were calls.
    fn end(&self, next: Phase, why: &str) -> bool {
        let mut state = self.state.lock();
        if state.phase == Phase::Closed {
            return false;
        }
        let why = match &next {
            Phase::Down(why) => why.clone(),
            _ => why.to_owned(),
        };
        // The end of the client itself is not logged: the logger may have ended, too.
        let is_news = matches!(next, Phase::First | Phase::Down(_));
        let before = std::mem::replace(&mut state.phase, next);
        self.signals.reachable_again.store(false, Ordering::Relaxed);
        state.out = OutQueue::default();
        let waiters = state.table.drain();
        drop(state);
        let to = &self.to;
        let log = &self.shared.env.log;
        match before {
            Phase::Up if is_news => {
                slog::info!(log, "connection lost"; "to" => %to, "for" => self.carries, "why" => &why);
            }
            Phase::First if is_news => {
                slog::info!(log, "cannot connect"; "to" => %to, "for" => self.carries, "why" => &why);
            }
            _ => {}
        }
        let was_used = !waiters.is_empty();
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
        was_used
    }

    /// Gives up if there was no call for so long; the next call connects again.
    fn rest(&self, keep: Duration) -> bool {
        let now = self.now();
        let mut state = self.state.lock();
        if state.phase == Phase::Closed {
            return true;
        }
        let rests = now.since(state.last_used) >= keep && state.table.len() == 0;
        if rests {
            state.phase = Phase::Idle;
        }
        rests
    }
}

/// The task of a connection. Without it no call expires, so it ends the calls when it is dropped, for example with its loop.
struct Keeper(Option<Arc<Connection>>);

impl Keeper {
    async fn keep_connected(mut self) {
        if let Some(peer) = &self.0 {
            peer.keep_connected().await;
        }
        // The task ended by itself, and another one may have begun since.
        self.0 = None;
    }
}

impl Drop for Keeper {
    fn drop(&mut self) {
        if let Some(peer) = self.0.take() {
            // Not closed for good: after a panic, for example, the next call connects again.
            peer.end(Phase::Idle, "the loop of the client has ended");
        }
    }
}

impl Outlet for Connection {
    fn with_out<R>(&self, act: impl FnOnce(&mut OutQueue) -> R) -> R {
        act(&mut self.state.lock().out)
    }

    fn wake_writer(&self) -> &Notify {
        &self.wake_writer
    }

    fn note_written(&self, bytes: usize) {
        self.written.fetch_add(bytes as u64, Ordering::Relaxed);
    }
}

/// With more unsent bytes than this, calls fail.
const MAX_UNSENT: usize = 64 << 20;
/// The same while the first attempt to connect runs.
const MAX_UNSENT_FIRST: usize = 4 << 20;
/// Calls that may wait for answers at a time.
const MAX_CALLS: usize = 65_536;
/// A connection that was lost while it had nothing to do is made again only within this time after the last call. A
/// server with too many connections closes those that rest (after the same time), and must not get them back at once.
const KEEP_CONNECTED: Duration = Duration::from_secs(1);
/// If attempts fail, they go on for so long after the last call.
const KEEP_TRYING: Duration = Duration::from_secs(60);
