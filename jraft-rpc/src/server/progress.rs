//! Detects frames that arrive too slowly.

use std::time::Duration;

use jraft_spi::env::MonoTime;

/// Tracks the progress of the frame that is being read.
#[derive(Debug, Default)]
pub(super) struct FrameProgress {
    /// The number of bytes received of the current frame, or 0 between frames.
    received_bytes: usize,
    window_started_at: MonoTime,
    /// The value of `received_bytes` when the current window started.
    received_before_window: usize,
}

impl FrameProgress {
    /// Records that `received_bytes` of the frame have arrived in total.
    pub(super) const fn record(&mut self, now: MonoTime, received_bytes: usize) {
        if self.received_bytes == 0 {
            self.window_started_at = now;
            self.received_before_window = 0;
        }
        self.received_bytes = received_bytes;
    }

    /// Returns whether the frame grew too little in a full [`PROGRESS_WINDOW`]. Starts the next
    /// window if one has elapsed.
    pub(super) fn is_stalled(&mut self, now: MonoTime) -> bool {
        if self.received_bytes == 0 || now.since(self.window_started_at) < PROGRESS_WINDOW {
            return false;
        }
        let received_in_window = self.received_bytes - self.received_before_window;
        self.window_started_at = now;
        self.received_before_window = self.received_bytes;
        received_in_window < MIN_BYTES_PER_WINDOW
    }
}

/// The period over which progress is measured.
pub(super) const PROGRESS_WINDOW: Duration = Duration::from_secs(30);
/// Minimum progress per window. It equals 70 kbit/s, and no Raft group could work on a slower link.
/// The limit prevents a client from keeping a frame incomplete forever by sending an occasional
/// byte.
const MIN_BYTES_PER_WINDOW: usize = 256 << 10;

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn frame_is_stalled_only_below_minimum_rate() {
        let at = |secs: u64| MonoTime::from_nanos(secs * 1_000_000_000);
        let header_bytes = 22;
        for (bytes_per_sec, expected_stall_secs) in [(10_000, None), (100, Some(30)), (0, Some(30))]
        {
            let mut progress = FrameProgress::default();
            let stalled_at = (0..6000_u64).find(|&secs| {
                progress.record(at(secs), header_bytes + bytes_per_sec * secs as usize);
                progress.is_stalled(at(secs))
            });
            assert_eq!(stalled_at, expected_stall_secs, "{bytes_per_sec}");
        }
    }

    #[test]
    fn frame_that_stops_midway_is_stalled() {
        let at = |secs: u64| MonoTime::from_nanos(secs * 1_000_000_000);
        let mut progress = FrameProgress::default();
        progress.record(at(0), 10 << 20);
        assert!(!progress.is_stalled(at(30)));
        assert!(progress.is_stalled(at(60)));
        // No progress is required between frames.
        progress.record(at(61), 0);
        assert!(!progress.is_stalled(at(1000)));
        progress.record(at(1000), 1);
        assert!(!progress.is_stalled(at(1029)));
        assert!(progress.is_stalled(at(1030)));
    }
}
