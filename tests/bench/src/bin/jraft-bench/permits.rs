//! A semaphore that limits the number of operations in flight.

use std::sync::atomic::{AtomicBool, AtomicU32, Ordering};
use std::thread::{self, Thread};

/// A semaphore whose permits are taken by a single thread and released by any thread.
pub(crate) struct Permits {
    limit: u32,
    open: AtomicU32,
    waits: AtomicBool,
    taker: Thread,
}

impl Permits {
    /// Creates a semaphore whose permits only the calling thread may take.
    pub(crate) fn for_current_thread(limit: u32) -> Self {
        let (open, waits) = (AtomicU32::new(0), AtomicBool::new(false));
        Self { limit, open, waits, taker: thread::current() }
    }

    /// Blocks until it can take a permit. Returns `false` if `stop` is set.
    pub(crate) fn take(&self, stop: &AtomicBool) -> bool {
        while self.open.load(Ordering::SeqCst) >= self.limit {
            if stop.load(Ordering::Relaxed) {
                return false;
            }
            self.waits.store(true, Ordering::SeqCst);
            // Check again: only from here on does `release` see that this thread is waiting.
            if self.open.load(Ordering::SeqCst) >= self.limit {
                thread::park_timeout(POLL_INTERVAL);
            }
            self.waits.store(false, Ordering::SeqCst);
        }
        self.open.fetch_add(1, Ordering::SeqCst);
        !stop.load(Ordering::Relaxed)
    }

    /// Releases a permit.
    pub(crate) fn release(&self) {
        self.open.fetch_sub(1, Ordering::SeqCst);
        if self.waits.load(Ordering::SeqCst) && self.waits.swap(false, Ordering::SeqCst) {
            self.taker.unpark();
        }
    }
}

/// Maximum delay before `stop` is noticed.
const POLL_INTERVAL: std::time::Duration = std::time::Duration::from_millis(100);

#[cfg(test)]
mod tests {
    use std::sync::Arc;
    use std::sync::mpsc;

    use super::*;

    #[test]
    #[expect(clippy::disallowed_methods, reason = "the test is about threads")]
    fn enforces_limit_without_deadlock() {
        const LIMIT: u32 = 3;
        let permits = Arc::new(Permits::for_current_thread(LIMIT));
        let (give, given) = mpsc::channel();
        let other = Arc::clone(&permits);
        let giver = thread::spawn(move || {
            let mut max = 0;
            while let Ok(()) = given.recv() {
                max = max.max(other.open.load(Ordering::SeqCst));
                other.release();
            }
            max
        });
        let stop = AtomicBool::new(false);
        for _ in 0..20_000 {
            assert!(permits.take(&stop));
            give.send(()).unwrap();
        }
        drop(give);
        let max = giver.join().unwrap();
        assert!((1..=LIMIT).contains(&max), "{max}");
    }

    #[test]
    fn stops_while_all_permits_are_held() {
        let permits = Permits::for_current_thread(1);
        assert!(permits.take(&AtomicBool::new(false)));
        assert!(!permits.take(&AtomicBool::new(true)));
    }
}
