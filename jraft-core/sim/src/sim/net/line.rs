//! The line of a node: so many bytes in a second, shared by its connections.
//!
//! Connections that have something to send get equal parts of the rate, as TCP connections do over one bottleneck. The
//! messages of one connection wait behind each other. Without a limit everything passes at once.

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;

use parking_lot::Mutex;

use crate::sim::hub::Hub;

type Call = Box<dyn FnOnce() + Send>;

/// The lines of a node.
#[derive(Clone)]
pub struct Lines {
    /// What leaves it passes this one.
    pub up: Arc<Line>,
    /// Requests that reach it pass this one.
    pub down: Arc<Line>,
}

impl Lines {
    /// Lines without a limit.
    pub fn new(hub: &Arc<Hub>) -> Self {
        Self { up: Line::new(hub), down: Line::new(hub) }
    }
}

/// See the [module](self).
pub struct Line {
    hub: Arc<Hub>,
    state: Mutex<State>,
}

#[derive(Default)]
struct State {
    /// Bytes in a second; 0 is without limit.
    rate: u64,
    /// What waits, by connection. None of them is empty.
    queues: BTreeMap<u64, VecDeque<Cargo>>,
    /// Until when the first message of each connection is counted down.
    counted: u64,
    /// Rises with every change of the queues: a wake-up for an older state does nothing.
    version: u64,
}

/// A message that is not through yet.
struct Cargo {
    /// Billionths of bytes that are left.
    left: u64,
    then: Call,
}

const BILLION: u64 = 1_000_000_000;

impl Line {
    /// A line without a limit.
    pub fn new(hub: &Arc<Hub>) -> Arc<Self> {
        Arc::new(Self { hub: Arc::clone(hub), state: Mutex::default() })
    }

    /// Sends so many bytes over a connection; `then` follows when they are through.
    pub fn carry(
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
        let through = state.count_down(self.hub.now());
        let cargo = Cargo { left: bytes.max(1) * BILLION, then: Box::new(then) };
        state.queues.entry(connection).or_default().push_back(cargo);
        self.go_on(state, through);
    }

    /// From now on so many bytes pass in a second; all that waits passes at once if it is 0.
    pub fn set_rate(self: &Arc<Self>, rate: u64) {
        let mut state = self.state.lock();
        let mut through = state.count_down(self.hub.now());
        state.rate = rate;
        if rate == 0 {
            let queues = std::mem::take(&mut state.queues);
            through.extend(queues.into_values().flatten().map(|cargo| cargo.then));
        }
        self.go_on(state, through);
    }

    /// Drops what waits: it holds the network, as the network holds the line.
    pub fn clear(&self) {
        let queues = std::mem::take(&mut self.state.lock().queues);
        drop(queues);
    }

    /// Waits for the next message that is through, and calls those that are.
    fn go_on(self: &Arc<Self>, mut state: parking_lot::MutexGuard<'_, State>, through: Vec<Call>) {
        state.version += 1;
        let (version, next) = (state.version, state.next());
        drop(state);
        if let Some(wait) = next {
            let line = Arc::clone(self);
            self.hub.after(wait, move || line.wake(version));
        }
        through.into_iter().for_each(|then| then());
    }

    fn wake(self: &Arc<Self>, version: u64) {
        let mut state = self.state.lock();
        if state.version == version {
            let through = state.count_down(self.hub.now());
            self.go_on(state, through);
        }
    }
}

impl State {
    /// When the next message is through, if nothing else comes: in so many nanoseconds.
    fn next(&self) -> Option<u64> {
        let sharing = self.queues.len() as u64;
        let first = self.queues.values().filter_map(VecDeque::front).map(|cargo| cargo.left).min();
        first.map(|left| (left * sharing).div_ceil(self.rate))
    }

    /// Takes off what has passed until `now`; what was done with those that are through.
    fn count_down(&mut self, now: u64) -> Vec<Call> {
        let passed =
            (now - self.counted).saturating_mul(self.rate) / self.queues.len().max(1) as u64;
        self.counted = now;
        let mut through = Vec::new();
        self.queues.retain(|_, queue| {
            if let Some(first) = queue.front_mut() {
                first.left = first.left.saturating_sub(passed);
            }
            if queue.front().is_some_and(|first| first.left == 0) {
                through.extend(queue.pop_front().map(|cargo| cargo.then));
            }
            !queue.is_empty()
        });
        through
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::sim::policy::Policy;

    const SECOND: u64 = 1_000_000_000;

    /// Sends these at once (connection, bytes), and tells in which order and after how many milliseconds they were through.
    fn send(line: &Arc<Line>, hub: &Arc<Hub>, messages: &[(u64, u64)]) -> Vec<(u64, u64)> {
        let begun = hub.now();
        let through = Arc::<Mutex<Vec<(u64, u64)>>>::default();
        for &(connection, bytes) in messages {
            let (list, clock) = (Arc::clone(&through), Arc::clone(hub));
            line.carry(connection, bytes, move || {
                list.lock().push((connection, (clock.now() - begun) / 1_000_000));
            });
        }
        while hub.now() < begun + 60 * SECOND {
            hub.step(begun + 60 * SECOND);
        }
        std::mem::take(&mut through.lock())
    }

    fn line(rate: u64) -> (Arc<Line>, Arc<Hub>) {
        let hub = Hub::new(1, 1, Policy::Fair);
        let line = Line::new(&hub);
        line.set_rate(rate);
        (line, hub)
    }

    #[test]
    fn connections_share_the_rate_and_messages_of_one_wait_behind_each_other() {
        let (line, hub) = line(1_000_000);
        let alone = send(&line, &hub, &[(1, 500_000), (1, 100_000)]);
        assert_eq!(alone, [(1, 500), (1, 600)]);
        let two = send(&line, &hub, &[(1, 500_000), (1, 500_000), (2, 1_000)]);
        assert_eq!(two, [(2, 2), (1, 501), (1, 1001)]);
    }

    #[test]
    fn without_a_limit_everything_passes_at_once() {
        let (line, hub) = line(0);
        assert_eq!(send(&line, &hub, &[(1, 1 << 40), (2, 1)]), [(1, 0), (2, 0)]);
        line.set_rate(1);
        let (late, told) = (Arc::new(Mutex::new(0)), Arc::new(Mutex::new(0)));
        for count in [&late, &told] {
            let count = Arc::clone(count);
            line.carry(1, 1 << 30, move || *count.lock() += 1);
        }
        assert_eq!(*late.lock() + *told.lock(), 0);
        line.set_rate(0);
        assert_eq!(*late.lock() + *told.lock(), 2);
    }
}
