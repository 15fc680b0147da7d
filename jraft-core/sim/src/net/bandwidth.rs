//! Bandwidth limits for the links of a node.
//!
//! Active connections get equal shares of the rate, like TCP connections at one bottleneck. Each
//! connection is a FIFO queue. Without a limit, messages pass immediately.

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;

use parking_lot::Mutex;

use crate::executor::Executor;

type Callback = Box<dyn FnOnce() + Send>;

/// The rate limiters of a node.
#[derive(Clone)]
pub struct Bandwidth {
    /// Limits all outgoing messages.
    pub uplink: Arc<RateLimiter>,
    /// Limits incoming requests.
    pub downlink: Arc<RateLimiter>,
}

impl Bandwidth {
    /// Creates both rate limiters, initially without a limit.
    pub fn new(executor: &Arc<Executor>) -> Self {
        Self { uplink: RateLimiter::new(executor), downlink: RateLimiter::new(executor) }
    }
}

/// Shares a rate fairly between connections.
pub struct RateLimiter {
    executor: Arc<Executor>,
    state: Mutex<LimiterState>,
}

#[derive(Default)]
struct LimiterState {
    /// Bytes per second; 0 means unlimited.
    rate: u64,
    /// The queued messages by connection. No queue is empty.
    queues: BTreeMap<u64, VecDeque<Transmission>>,
    /// The simulated time of the last call to `advance`, in nanoseconds.
    advanced_at: u64,
    /// Incremented whenever the next completion is recomputed. A wakeup that was scheduled for an
    /// earlier version is ignored.
    version: u64,
}

/// A message that is not fully transmitted yet.
struct Transmission {
    /// The remaining size in billionths of a byte. In this unit, a rate in bytes per second equals
    /// the progress per nanosecond.
    remaining: u64,
    callback: Callback,
}

const BILLION: u64 = 1_000_000_000;

impl RateLimiter {
    /// Creates a rate limiter that has no limit until `set_rate` is called.
    pub fn new(executor: &Arc<Executor>) -> Arc<Self> {
        Arc::new(Self { executor: Arc::clone(executor), state: Mutex::default() })
    }

    /// Queues a message of `bytes` bytes on `connection`, and calls `callback` when the message has
    /// been transmitted.
    pub fn transmit(
        self: &Arc<Self>,
        connection: u64,
        bytes: u64,
        callback: impl FnOnce() + Send + 'static,
    ) {
        let mut state = self.state.lock();
        if state.rate == 0 {
            drop(state);
            callback();
            return;
        }
        let completed = state.advance(self.executor.now());
        let transmission =
            Transmission { remaining: bytes.max(1) * BILLION, callback: Box::new(callback) };
        state.queues.entry(connection).or_default().push_back(transmission);
        self.reschedule(state, completed);
    }

    /// Sets the rate in bytes per second. A rate of 0 releases all queued messages.
    pub fn set_rate(self: &Arc<Self>, rate: u64) {
        let mut state = self.state.lock();
        let mut completed = state.advance(self.executor.now());
        state.rate = rate;
        if rate == 0 {
            let queues = std::mem::take(&mut state.queues);
            completed
                .extend(queues.into_values().flatten().map(|transmission| transmission.callback));
        }
        self.reschedule(state, completed);
    }

    /// Drops all queued messages, to break a reference cycle: their callbacks hold references to
    /// the network, which owns this limiter.
    pub fn clear(&self) {
        let queues = std::mem::take(&mut self.state.lock().queues);
        drop(queues);
    }

    /// Schedules a wakeup for the next completion, and runs the `completed` callbacks.
    fn reschedule(
        self: &Arc<Self>,
        mut state: parking_lot::MutexGuard<'_, LimiterState>,
        completed: Vec<Callback>,
    ) {
        state.version += 1;
        let version = state.version;
        let next_completion = state.next_completion();
        drop(state);

        if let Some(delay) = next_completion {
            let limiter = Arc::clone(self);
            self.executor.schedule_after(delay, move || limiter.wake(version));
        }
        for callback in completed {
            callback();
        }
    }

    fn wake(self: &Arc<Self>, version: u64) {
        let mut state = self.state.lock();
        if state.version == version {
            let completed = state.advance(self.executor.now());
            self.reschedule(state, completed);
        }
    }
}

impl LimiterState {
    /// Returns the nanoseconds until the next completion, assuming no new messages.
    fn next_completion(&self) -> Option<u64> {
        let connection_count = self.queues.len() as u64;
        let min_remaining = self
            .queues
            .values()
            .filter_map(VecDeque::front)
            .map(|transmission| transmission.remaining)
            .min();
        min_remaining.map(|remaining| (remaining * connection_count).div_ceil(self.rate))
    }

    /// Accounts for progress up to `now`, and returns the callbacks of completed messages.
    fn advance(&mut self, now: u64) -> Vec<Callback> {
        let transmitted =
            (now - self.advanced_at).saturating_mul(self.rate) / self.queues.len().max(1) as u64;
        self.advanced_at = now;
        let mut completed = Vec::new();
        for queue in self.queues.values_mut() {
            let head = queue.front_mut().expect("no queue is empty");
            head.remaining = head.remaining.saturating_sub(transmitted);
            if head.remaining == 0 {
                completed.extend(queue.pop_front().map(|transmission| transmission.callback));
            }
        }
        self.queues.retain(|_, queue| !queue.is_empty());
        completed
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::executor::scheduler::Policy;

    const SECOND: u64 = 1_000_000_000;

    /// Sends all `(connection, bytes)` messages at the same time. Returns
    /// `(connection, elapsed milliseconds)` for each, in order of completion.
    fn send(
        limiter: &Arc<RateLimiter>,
        executor: &Arc<Executor>,
        messages: &[(u64, u64)],
    ) -> Vec<(u64, u64)> {
        let started_at = executor.now();
        let completed = Arc::<Mutex<Vec<(u64, u64)>>>::default();
        for &(connection, bytes) in messages {
            let (completions, clock) = (Arc::clone(&completed), Arc::clone(executor));
            limiter.transmit(connection, bytes, move || {
                completions.lock().push((connection, (clock.now() - started_at) / 1_000_000));
            });
        }
        while executor.now() < started_at + 60 * SECOND {
            executor.step(started_at + 60 * SECOND);
        }
        std::mem::take(&mut completed.lock())
    }

    fn limiter(rate: u64) -> (Arc<RateLimiter>, Arc<Executor>) {
        let (seed, node_count) = (1, 1);
        let executor = Executor::new(seed, node_count, Policy::Fair);
        let limiter = RateLimiter::new(&executor);
        limiter.set_rate(rate);
        (limiter, executor)
    }

    #[test]
    fn shares_rate_between_connections_in_fifo_order() {
        let (limiter, executor) = limiter(1_000_000);
        let one_connection = send(&limiter, &executor, &[(1, 500_000), (1, 100_000)]);
        assert_eq!(one_connection, [(1, 500), (1, 600)]);
        let two_connections = send(&limiter, &executor, &[(1, 500_000), (1, 500_000), (2, 1_000)]);
        assert_eq!(two_connections, [(2, 2), (1, 501), (1, 1001)]);
    }

    #[test]
    fn transmits_immediately_without_limit() {
        let (limiter, executor) = limiter(0);
        assert_eq!(send(&limiter, &executor, &[(1, 1 << 40), (2, 1)]), [(1, 0), (2, 0)]);
        limiter.set_rate(1);
        let (first_count, second_count) = (Arc::new(Mutex::new(0)), Arc::new(Mutex::new(0)));
        for count in [&first_count, &second_count] {
            let count = Arc::clone(count);
            limiter.transmit(1, 1 << 30, move || *count.lock() += 1);
        }
        assert_eq!(*first_count.lock() + *second_count.lock(), 0);
        limiter.set_rate(0);
        assert_eq!(*first_count.lock() + *second_count.lock(), 2);
    }
}
