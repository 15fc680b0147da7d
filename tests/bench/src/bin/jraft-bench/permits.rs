//! Lets one thread go on while fewer than a number of things are open.

use std::sync::atomic::{AtomicBool, AtomicU32, Ordering};
use std::thread::{self, Thread};

/// Permits of one thread, which is the only one to take them. Any thread gives them back.
pub(crate) struct Permits {
    limit: u32,
    open: AtomicU32,
    waits: AtomicBool,
    taker: Thread,
}

impl Permits {
    /// Permits for the thread that calls this.
    pub(crate) fn for_current_thread(limit: u32) -> Self {
        let (open, waits) = (AtomicU32::new(0), AtomicBool::new(false));
        Self { limit, open, waits, taker: thread::current() }
    }

    /// Waits for a permit and takes it. False if `stop` is set.
    pub(crate) fn take(&self, stop: &AtomicBool) -> bool {
        while self.open.load(Ordering::SeqCst) >= self.limit {
            if stop.load(Ordering::Relaxed) {
                return false;
            }
            self.waits.store(true, Ordering::SeqCst);
            // From here on, `release` sees that this thread waits.
            if self.open.load(Ordering::SeqCst) >= self.limit {
                thread::park_timeout(POLL_INTERVAL);
            }
            self.waits.store(false, Ordering::SeqCst);
        }
        self.open.fetch_add(1, Ordering::SeqCst);
        !stop.load(Ordering::Relaxed)
    }

    /// Gives one back.
    pub(crate) fn release(&self) {
        self.open.fetch_sub(1, Ordering::SeqCst);
        if self.waits.load(Ordering::SeqCst) && self.waits.swap(false, Ordering::SeqCst) {
            self.taker.unpark();
        }
    }
}

/// How long it may take to notice `stop`.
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
