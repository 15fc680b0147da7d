//! The line of a node: so many bytes in a second, shared by its connections.
//!
//! Connections that have something to send get equal parts of the rate, as TCP connections do over one bottleneck. The
//! messages of one connection wait behind each other. Without a limit everything passes at once.

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;

use parking_lot::Mutex;

use crate::sim::executor::Executor;

type Call = Box<dyn FnOnce() + Send>;

/// The lines of a node.
#[derive(Clone)]
pub struct Bandwidth {
    /// What leaves it passes this one.
    pub up: Arc<RateLimiter>,
    /// Requests that reach it pass this one.
    pub down: Arc<RateLimiter>,
}

impl Bandwidth {
    /// Lines without a limit.
    pub fn new(executor: &Arc<Executor>) -> Self {
        Self { up: RateLimiter::new(executor), down: RateLimiter::new(executor) }
    }
}

/// See the [module](self).
pub struct RateLimiter {
    executor: Arc<Executor>,
    state: Mutex<State>,
}

#[derive(Default)]
struct State {
    /// Bytes in a second; 0 is without limit.
    rate: u64,
    /// What waits, by connection. None of them is empty.
    queues: BTreeMap<u64, VecDeque<Transmission>>,
    /// Until when the first message of each connection is counted down.
    advanced_at: u64,
    /// Rises with every change of the queues: a wake-up for an older state does nothing.
    version: u64,
}

/// A message that is not through yet.
struct Transmission {
    /// Billionths of bytes that are left.
    remaining: u64,
    then: Call,
}

const BILLION: u64 = 1_000_000_000;

impl RateLimiter {
    /// A line without a limit.
    pub fn new(executor: &Arc<Executor>) -> Arc<Self> {
        Arc::new(Self { executor: Arc::clone(executor), state: Mutex::default() })
    }

    /// Sends so many bytes over a connection; `then` follows when they are through.
    pub fn transmit(
        self: &Arc<Self>,
        connection: u64,
        bytes: u64,
        then: impl FnOnce() + Send + 'static,
    ) {
        let mut state = self.state.lock();
        if state.rate == 0 {
            drop(state);
            return then();
        }
        let completed = state.advance(self.executor.now());
        let transmission = Transmission { remaining: bytes.max(1) * BILLION, then: Box::new(then) };
        state.queues.entry(connection).or_default().push_back(transmission);
        self.reschedule(state, completed);
    }

    /// From now on so many bytes pass in a second; all that waits passes at once if it is 0.
    pub fn set_rate(self: &Arc<Self>, rate: u64) {
        let mut state = self.state.lock();
        let mut completed = state.advance(self.executor.now());
        state.rate = rate;
        if rate == 0 {
            let queues = std::mem::take(&mut state.queues);
            completed.extend(queues.into_values().flatten().map(|transmission| transmission.then));
        }
        self.reschedule(state, completed);
    }

    /// Drops what waits: it holds the network, as the network holds the line.
    pub fn clear(&self) {
        let queues = std::mem::take(&mut self.state.lock().queues);
        drop(queues);
    }

    /// Waits for the next message that is through, and calls those that are.
    fn reschedule(
        self: &Arc<Self>,
        mut state: parking_lot::MutexGuard<'_, State>,
        completed: Vec<Call>,
    ) {
        state.version += 1;
        let (version, next) = (state.version, state.next());
        drop(state);
        if let Some(wait) = next {
            let limiter = Arc::clone(self);
            self.executor.after(wait, move || limiter.wake(version));
        }
        completed.into_iter().for_each(|then| then());
    }

    fn wake(self: &Arc<Self>, version: u64) {
        let mut state = self.state.lock();
        if state.version == version {
            let completed = state.advance(self.executor.now());
            self.reschedule(state, completed);
        }
    }
}

impl State {
    /// When the next message is through, if nothing else comes: in so many nanoseconds.
    fn next(&self) -> Option<u64> {
        let sharing = self.queues.len() as u64;
        let first = self
            .queues
            .values()
            .filter_map(VecDeque::front)
            .map(|transmission| transmission.remaining)
            .min();
        first.map(|remaining| (remaining * sharing).div_ceil(self.rate))
    }

    /// Takes off what has passed until `now`; what was done with those that are through.
    fn advance(&mut self, now: u64) -> Vec<Call> {
        let passed =
            (now - self.advanced_at).saturating_mul(self.rate) / self.queues.len().max(1) as u64;
        self.advanced_at = now;
        let mut completed = Vec::new();
        self.queues.retain(|_, queue| {
            if let Some(first) = queue.front_mut() {
                first.remaining = first.remaining.saturating_sub(passed);
            }
            if queue.front().is_some_and(|first| first.remaining == 0) {
                completed.extend(queue.pop_front().map(|transmission| transmission.then));
            }
            !queue.is_empty()
        });
        completed
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::sim::executor::scheduler::Policy;

    const SECOND: u64 = 1_000_000_000;

    /// Sends these at once (connection, bytes), and tells in which order and after how many milliseconds they were through.
    fn send(
        limiter: &Arc<RateLimiter>,
        executor: &Arc<Executor>,
        messages: &[(u64, u64)],
    ) -> Vec<(u64, u64)> {
        let begun = executor.now();
        let completed = Arc::<Mutex<Vec<(u64, u64)>>>::default();
        for &(connection, bytes) in messages {
            let (list, clock) = (Arc::clone(&completed), Arc::clone(executor));
            limiter.transmit(connection, bytes, move || {
                list.lock().push((connection, (clock.now() - begun) / 1_000_000));
            });
        }
        while executor.now() < begun + 60 * SECOND {
            executor.step(begun + 60 * SECOND);
        }
        std::mem::take(&mut completed.lock())
    }

    fn limiter(rate: u64) -> (Arc<RateLimiter>, Arc<Executor>) {
        let executor = Executor::new(1, 1, Policy::Fair);
        let limiter = RateLimiter::new(&executor);
        limiter.set_rate(rate);
        (limiter, executor)
    }

    #[test]
    fn shares_rate_between_connections_in_fifo_order() {
        let (limiter, executor) = limiter(1_000_000);
        let alone = send(&limiter, &executor, &[(1, 500_000), (1, 100_000)]);
        assert_eq!(alone, [(1, 500), (1, 600)]);
        let two = send(&limiter, &executor, &[(1, 500_000), (1, 500_000), (2, 1_000)]);
        assert_eq!(two, [(2, 2), (1, 501), (1, 1001)]);
    }

    #[test]
    fn transmits_immediately_without_limit() {
        let (limiter, executor) = limiter(0);
        assert_eq!(send(&limiter, &executor, &[(1, 1 << 40), (2, 1)]), [(1, 0), (2, 0)]);
        limiter.set_rate(1);
        let (late, other) = (Arc::new(Mutex::new(0)), Arc::new(Mutex::new(0)));
        for count in [&late, &other] {
            let count = Arc::clone(count);
            limiter.transmit(1, 1 << 30, move || *count.lock() += 1);
        }
        assert_eq!(*late.lock() + *other.lock(), 0);
        limiter.set_rate(0);
        assert_eq!(*late.lock() + *other.lock(), 2);
    }
}
