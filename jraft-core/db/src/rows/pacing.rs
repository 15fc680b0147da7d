//! Slows commits down as the buffer fills, so that they do not have to stop when it is full.
//!
//! A flush of random rows takes seconds. Without a delay, commits would fill the next buffer in a
//! fraction of that time, and then wait for the rest. The delay grows with the backlog, and so
//! settles at the speed of the disk, which need not be known. OpenZFS throttles writes in this way.
//!
//! All sizes here are fractions of the size at which the buffer is full. It is flushed at 0.5.

use std::time::Duration;

/// The backlog up to which commits are not delayed. It lets the next flush be due when one ends.
const UNDELAYED_BACKLOG: f64 = 0.6;
/// The weight of the rows that the running flush has not written yet.
const FLUSH_WEIGHT: f64 = 0.6;
/// The time to fill a whole buffer, at a backlog halfway between [`UNDELAYED_BACKLOG`] and 1.
const DELAY_SCALE: Duration = Duration::from_secs(8);
/// One large commit can raise the backlog beyond 1. Small ones must still proceed.
const MIN_ROOM: f64 = 0.05;
/// The longest delay that one commit adds. The commits of other groups wait behind it.
const MAX_DELAY: Duration = Duration::from_millis(250);

/// The changes that are not in the file.
#[derive(Clone, Copy)]
pub(super) struct Backlog {
    /// The size of the buffer that receives the commits.
    pub(super) buffered: f64,
    /// What remains of the running flush.
    pub(super) unwritten: f64,
}

impl Backlog {
    /// Returns the delay for a commit of this size.
    pub(super) fn delay(self, size: f64) -> Duration {
        let total = self.buffered + FLUSH_WEIGHT * self.unwritten.min(1.0);
        let excess = total - UNDELAYED_BACKLOG;
        let room = (1.0 - total).max(MIN_ROOM);
        let seconds = DELAY_SCALE.as_secs_f64() * size * excess / room;
        Duration::from_secs_f64(seconds.clamp(0.0, MAX_DELAY.as_secs_f64()))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const COMMIT: f64 = 0.005;

    /// Commits at full speed during a flush, whose last fifth is an fsync. Returns the size of the
    /// buffer at its end, and the longest delay.
    fn fill_during_flush(flush_time: Duration) -> (f64, Duration) {
        let mut elapsed = Duration::ZERO;
        let mut longest = Duration::ZERO;
        let mut buffered = 0.0;
        while elapsed < flush_time && buffered < 1.0 {
            let unwritten = (0.8 - elapsed.div_duration_f64(flush_time)).max(0.0);
            let delay = Backlog { buffered, unwritten }.delay(COMMIT);
            elapsed += delay;
            longest = longest.max(delay);
            buffered += COMMIT;
        }
        (buffered, longest)
    }

    #[test]
    fn flush_of_up_to_eight_seconds_ends_with_next_one_due_and_room_left() {
        for millis in [100, 1000, 3000, 8000] {
            let flush_time = Duration::from_millis(millis);
            let (buffered, longest) = fill_during_flush(flush_time);
            assert!((0.5..0.99).contains(&buffered), "{buffered} after {flush_time:?}");
            assert!(longest < flush_time / 10, "{longest:?} of {flush_time:?}");
        }
    }

    #[test]
    fn commits_are_not_delayed_while_flushes_keep_up() {
        for (buffered, unwritten) in [(0.5, 0.0), (0.25, 0.5)] {
            assert_eq!(Backlog { buffered, unwritten }.delay(1.0), Duration::ZERO);
        }
    }
}
