//! Adaptive batching of proposals.

use std::time::Duration;

use jraft_spi::env::{Clock, MonoTime};

use crate::sync::thread;

/// Maximum number of polls per iteration. Each poll yields the thread, which takes about 1 us.
const MAX_POLLS: usize = 64;
/// Number of consecutive polls without a new task after which polling stops.
const IDLE_POLLS: usize = 4;
/// Queue length at which polling stops.
const TARGET_BATCH_LEN: usize = 1024;
/// Time limit for the polls of one iteration.
const POLL_TIMEOUT: Duration = Duration::from_micros(200);
/// After a slow poll, polling is suspended for this multiple of its duration. This caps the
/// overhead at 2%.
const BACKOFF_FACTOR: u32 = 50;

/// Polls the proposal queue for as long as it grows.
///
/// After a batch completes, other threads submit their next tasks one by one. Handling them in one
/// iteration is cheaper than one iteration each. A lone task is never delayed.
#[derive(Default)]
pub(crate) struct Batching {
    /// Polling is suspended until this time. On a busy machine a yield can take milliseconds, and
    /// yielding in every iteration would delay heartbeats.
    not_before: MonoTime,
}

impl Batching {
    /// Polls until the queue stops growing or a limit is reached, and returns its length.
    pub(crate) fn wait(&mut self, clock: &dyn Clock, len: impl Fn() -> usize) -> usize {
        let mut seen = len();
        let mut idle_polls = 0;
        if seen == 0 {
            return 0;
        }
        let start = clock.now();
        if start < self.not_before {
            return seen;
        }
        for _ in 0..MAX_POLLS {
            thread::yield_now();
            let now = len();
            idle_polls = if now > seen { 0 } else { idle_polls + 1 };
            seen = now;
            let time = clock.now();
            if time.since(start) > POLL_TIMEOUT {
                self.not_before = time + time.since(start) * BACKOFF_FACTOR;
                break;
            }
            if idle_polls >= IDLE_POLLS || now >= TARGET_BATCH_LEN {
                break;
            }
        }
        seen
    }
}

#[cfg(all(test, not(feature = "shuttle")))]
mod tests {
    use std::cell::Cell;
    use std::sync::atomic::{AtomicU64, Ordering};
    use std::time::SystemTime;

    use jraft_spi::env::BoxFuture;

    use super::*;

    /// A clock that advances by a fixed step on every reading.
    struct SteppingClock(AtomicU64, Duration);

    impl Clock for SteppingClock {
        fn now(&self) -> MonoTime {
            let step = self.1.as_nanos() as u64;
            MonoTime::from_nanos(self.0.fetch_add(step, Ordering::Relaxed))
        }

        fn wall(&self) -> SystemTime {
            SystemTime::UNIX_EPOCH
        }

        fn sleep_until(&self, _: MonoTime) -> BoxFuture<'static, ()> {
            Box::pin(std::future::pending())
        }
    }

    /// Calls `wait` `times` times on a queue that grows by `growth` per poll. Returns the last
    /// length and the number of polls.
    fn polls(step: Duration, first: usize, growth: usize, times: usize) -> (usize, usize) {
        let clock = SteppingClock(AtomicU64::new(0), step);
        let mut batching = Batching::default();
        let len = Cell::new(first);
        let polls = Cell::new(0);
        let poll = || {
            polls.set(polls.get() + 1);
            len.replace(len.get() + growth)
        };
        let seen = (0..times).fold(0, |_, _| batching.wait(&clock, poll));
        (seen, polls.get())
    }

    const FAST: Duration = Duration::from_micros(1);

    #[test]
    fn polls_while_the_queue_grows() {
        assert_eq!(polls(FAST, 0, 1, 1), (0, 1));
        assert_eq!(polls(FAST, 7, 0, 1), (7, 1 + IDLE_POLLS));
        assert_eq!(polls(FAST, 7, 1, 1), (7 + MAX_POLLS, 1 + MAX_POLLS));
        assert_eq!(polls(FAST, 24, 500, 1), (1024, 3));
    }

    #[test]
    fn backs_off_after_a_slow_poll() {
        // A poll that takes 4 ms suspends polling for 50 times as long.
        let slice = Duration::from_millis(4);
        assert_eq!(polls(slice, 7, 0, 1), (7, 2));
        assert_eq!(polls(slice, 7, 0, 50), (7, 51));
        assert_eq!(polls(slice, 7, 0, 100), (7, 102));
        assert_eq!(polls(FAST, 7, 0, 50), (7, 50 * (1 + IDLE_POLLS)), "no backoff");
    }
}
