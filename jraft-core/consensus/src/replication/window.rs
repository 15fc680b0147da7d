//! Limits the number of requests in flight, for senders that batch the work that arrives meanwhile.
//!
//! A small window gives large batches, which are efficient. Over a long link, however, it is always
//! full, and new work waits for a large part of a round trip before it is even sent. A full window
//! therefore admits one more request every 5 ms, so that it grows with the round trip, up to one of
//! about 150 ms. Over a short link, the responses arrive sooner, and the window stays small.

use std::time::Duration;

use jraft_spi::env::MonoTime;

/// The time after which a full window admits one more request.
const PACING_INTERVAL: Duration = Duration::from_millis(5);
/// The maximum number of requests in flight.
const MAX_REQUESTS: usize = 32;

/// Decides when a sender may send its next request. The sender counts its requests in flight.
#[derive(Clone, Copy, Debug)]
pub struct RequestWindow {
    /// The number of requests that may be sent without a pause.
    burst: usize,
    last_sent_at: MonoTime,
}

impl RequestWindow {
    /// Creates a window in which `burst` requests may be sent without a pause.
    pub const fn new(burst: usize) -> Self {
        Self { burst, last_sent_at: MonoTime::ZERO }
    }

    /// Returns the earliest time of the next request, or `None` if it must wait for a response.
    pub fn opens_at(&self, in_flight: usize) -> Option<MonoTime> {
        if in_flight < self.burst {
            return Some(MonoTime::ZERO);
        }
        (in_flight < MAX_REQUESTS).then(|| self.last_sent_at + PACING_INTERVAL)
    }

    /// Returns whether a request may be sent now.
    pub fn is_open(&self, in_flight: usize, now: MonoTime) -> bool {
        self.opens_at(in_flight).is_some_and(|at| at <= now)
    }

    /// Records that a request was sent.
    pub const fn record_sent(&mut self, now: MonoTime) {
        self.last_sent_at = now;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn admits_burst_at_once_and_then_paces_up_to_limit() {
        let now = MonoTime::from_nanos(1_000_000_000);
        let mut window = RequestWindow::new(/* burst */ 4);
        window.record_sent(now);
        assert!(window.is_open(3, now));
        assert!(!window.is_open(4, now));
        assert!(window.is_open(MAX_REQUESTS - 1, now + PACING_INTERVAL));
        assert_eq!(window.opens_at(MAX_REQUESTS), None);
    }
}
