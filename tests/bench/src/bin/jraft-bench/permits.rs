//! A semaphore that limits the number of operations in flight.

use std::sync::atomic::{AtomicBool, AtomicU32, Ordering};
use std::thread::{self, Thread};

/// A semaphore whose permits are taken by a single thread and released by any thread.
pub(crate) struct Permits {
    limit: u32,
    in_use: AtomicU32,
    is_waiting: AtomicBool,
    owner: Thread,
}

impl Permits {
    /// Creates a semaphore whose permits only the calling thread may take.
    pub(crate) fn for_current_thread(limit: u32) -> Self {
        let (in_use, is_waiting) = (AtomicU32::new(0), AtomicBool::new(false));
        Self { limit, in_use, is_waiting, owner: thread::current() }
    }

    /// Blocks until it can take a permit. Returns `false` if `stop` is set.
    pub(crate) fn acquire(&self, stop: &AtomicBool) -> bool {
        while self.in_use.load(Ordering::SeqCst) >= self.limit {
            if stop.load(Ordering::Relaxed) {
                return false;
            }
            self.is_waiting.store(true, Ordering::SeqCst);
            // Check again: a `release` that ran before `is_waiting` was set did not unpark this
            // thread.
            if self.in_use.load(Ordering::SeqCst) >= self.limit {
                thread::park_timeout(POLL_INTERVAL);
            }
            self.is_waiting.store(false, Ordering::SeqCst);
        }
        self.in_use.fetch_add(1, Ordering::SeqCst);
        !stop.load(Ordering::Relaxed)
    }

    /// Releases a permit.
    pub(crate) fn release(&self) {
        self.in_use.fetch_sub(1, Ordering::SeqCst);
        if self.is_waiting.load(Ordering::SeqCst) && self.is_waiting.swap(false, Ordering::SeqCst) {
            self.owner.unpark();
        }
    }
}

/// The maximum time for which `acquire` sleeps before it checks `stop` again.
const POLL_INTERVAL: std::time::Duration = std::time::Duration::from_millis(100);

#[cfg(test)]
mod tests {
    use std::sync::Arc;
    use std::sync::mpsc;

    use super::*;

    #[test]
    #[expect(clippy::disallowed_methods, reason = "the test needs real threads")]
    fn enforces_limit_without_deadlock() {
        const LIMIT: u32 = 3;
        let permits = Arc::new(Permits::for_current_thread(LIMIT));
        let (tx, rx) = mpsc::channel();
        let shared = Arc::clone(&permits);
        let releaser = thread::spawn(move || {
            let mut max = 0;
            while let Ok(()) = rx.recv() {
                max = max.max(shared.in_use.load(Ordering::SeqCst));
                shared.release();
            }
            max
        });
        let stop = AtomicBool::new(false);
        for _ in 0..20_000 {
            assert!(permits.acquire(&stop));
            tx.send(()).unwrap();
        }
        drop(tx);
        let max = releaser.join().unwrap();
        assert!((1..=LIMIT).contains(&max), "{max}");
    }

    #[test]
    fn stops_while_all_permits_are_held() {
        let permits = Permits::for_current_thread(1);
        assert!(permits.acquire(&AtomicBool::new(false)));
        assert!(!permits.acquire(&AtomicBool::new(true)));
    }
}
