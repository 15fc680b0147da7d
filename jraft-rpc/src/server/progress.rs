//! Whether a frame that has begun to arrive makes progress.

use std::time::Duration;

use jraft_spi::env::MonoTime;

/// Watches the bytes of the frame that is being read.
#[derive(Debug, Default)]
pub(super) struct FrameProgress {
    /// How many have arrived; 0 between two frames.
    received: usize,
    /// Since when the next piece is awaited, and how many were there then.
    window_start: (MonoTime, usize),
}

impl FrameProgress {
    /// So many bytes of the frame have arrived.
    pub(super) const fn record(&mut self, now: MonoTime, received: usize) {
        if self.received == 0 {
            self.window_start = (now, 0);
        }
        self.received = received;
    }

    /// Whether the frame is still incomplete after [`PROGRESS_WINDOW`], and has not grown by a piece.
    pub(super) fn is_stuck(&mut self, now: MonoTime) -> bool {
        let (since, received_before) = self.window_start;
        if self.received == 0 || now.since(since) < PROGRESS_WINDOW {
            return false;
        }
        self.window_start = (now, self.received);
        self.received - received_before < MIN_BYTES_PER_WINDOW
    }
}

/// How long a piece may take.
pub(super) const PROGRESS_WINDOW: Duration = Duration::from_secs(30);
/// A line that carries less in that time (70 kbit/s) is of no use to a group. A client that sends a byte now and then
/// must not keep a frame open for ever.
const MIN_BYTES_PER_WINDOW: usize = 256 << 10;

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn accepts_slow_link_but_not_trickle() {
        let at = |secs: u64| MonoTime::from_nanos(secs * 1_000_000_000);
        for (bytes_per_sec, stuck_at) in [(10_000, None), (100, Some(30)), (0, Some(30))] {
            let mut progress = FrameProgress::default();
            let stuck = (0..6000_u64).find(|&secs| {
                progress.record(at(secs), 22 + bytes_per_sec * secs as usize);
                progress.is_stuck(at(secs))
            });
            assert_eq!(stuck, stuck_at, "{bytes_per_sec}");
        }
    }

    #[test]
    fn a_frame_that_stops_in_the_middle_is_stuck() {
        let at = |secs: u64| MonoTime::from_nanos(secs * 1_000_000_000);
        let mut progress = FrameProgress::default();
        progress.record(at(0), 10 << 20);
        assert!(!progress.is_stuck(at(30)));
        assert!(progress.is_stuck(at(60)));
        // Between two frames nothing is awaited.
        progress.record(at(61), 0);
        assert!(!progress.is_stuck(at(1000)));
        progress.record(at(1000), 1);
        assert!(!progress.is_stuck(at(1029)));
        assert!(progress.is_stuck(at(1030)));
    }
}
