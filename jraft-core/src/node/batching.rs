//! Adaptive batching of proposals.

use std::time::Duration;

use jraft_spi::env::{Clock, MonoTime};

use crate::sync::thread;

/// Maximum number of polls per event loop iteration. Each poll yields the thread, which takes about
/// 1 us.
const MAX_POLLS: usize = 64;
/// Number of consecutive polls without a new task after which polling stops.
const IDLE_POLLS: usize = 4;
/// Queue length at which polling stops.
const TARGET_BATCH_LEN: usize = 1024;
/// Time limit for the polls of one iteration.
const POLL_TIMEOUT: Duration = Duration::from_micros(200);
/// If the polls of one iteration exceed `POLL_TIMEOUT`, polling is suspended for this multiple of
/// the time that they took. Slow polls therefore use at most 2% of the event loop's time.
const BACKOFF_FACTOR: u32 = 50;

/// Polls the proposal queue for as long as it grows.
///
/// After a batch of tasks (proposals) completes, the threads that waited for them submit their next
/// tasks one by one. Handling all of those in one event loop iteration is cheaper than one
/// iteration per task. There is no fixed delay: if no further task arrives, polling stops after a
/// few yields.
#[derive(Default)]
pub(crate) struct Batching {
    /// Polling is suspended until this time. On a busy machine a yield can take milliseconds, and
    /// yielding in every iteration would delay heartbeats.
    not_before: MonoTime,
}

impl Batching {
    /// Polls until the queue stops growing or a limit is reached, and returns its length.
    pub(crate) fn wait(&mut self, clock: &dyn Clock, len: impl Fn() -> usize) -> usize {
        let mut last_len = len();
        let mut idle_polls = 0;
        if last_len == 0 {
            return 0;
        }
        let start = clock.now();
        if start < self.not_before {
            return last_len;
        }
        for _ in 0..MAX_POLLS {
            thread::yield_now();
            let current_len = len();
            idle_polls = if current_len > last_len { 0 } else { idle_polls + 1 };
            last_len = current_len;
            let now = clock.now();
            if now.since(start) > POLL_TIMEOUT {
                self.not_before = now + now.since(start) * BACKOFF_FACTOR;
                break;
            }
            if idle_polls >= IDLE_POLLS || current_len >= TARGET_BATCH_LEN {
                break;
            }
        }
        last_len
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

    /// Calls `wait` `calls` times, with a clock that advances by `step` per reading and a queue
    /// that grows by `growth` whenever its length is read. Returns the result of the last call, and
    /// how often the length was read. Each call reads it once before it starts to poll.
    fn count_polls(
        step: Duration,
        initial_len: usize,
        growth: usize,
        calls: usize,
    ) -> (usize, usize) {
        let clock = SteppingClock(AtomicU64::new(0), step);
        let mut batching = Batching::default();
        let len = Cell::new(initial_len);
        let polls = Cell::new(0);
        let poll = || {
            polls.set(polls.get() + 1);
            len.replace(len.get() + growth)
        };
        let last_len = (0..calls).fold(0, |_, _| batching.wait(&clock, poll));
        (last_len, polls.get())
    }

    const FAST: Duration = Duration::from_micros(1);

    #[test]
    fn polls_while_queue_grows() {
        // The arguments are the clock step, the initial length, the growth and the number of calls.
        assert_eq!(count_polls(FAST, 0, 1, 1), (0, 1));
        assert_eq!(count_polls(FAST, 7, 0, 1), (7, 1 + IDLE_POLLS));
        assert_eq!(count_polls(FAST, 7, 1, 1), (7 + MAX_POLLS, 1 + MAX_POLLS));
        assert_eq!(count_polls(FAST, 24, 500, 1), (1024, 3));
    }

    #[test]
    fn backs_off_after_slow_poll() {
        // A poll that takes 4 ms suspends polling for 200 ms. Each call advances the clock by 4 ms,
        // so calls 2 to 50 do not poll, and 100 calls poll twice in total.
        let slow_poll = Duration::from_millis(4);
        assert_eq!(count_polls(slow_poll, 7, 0, 1), (7, 2));
        assert_eq!(count_polls(slow_poll, 7, 0, 50), (7, 51));
        assert_eq!(count_polls(slow_poll, 7, 0, 100), (7, 102));
        assert_eq!(
            count_polls(FAST, 7, 0, 50),
            (7, 50 * (1 + IDLE_POLLS)),
            "fast polls must not back off"
        );
    }
}
