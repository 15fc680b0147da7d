//! The group time: the median of the voters' wall clocks, as known to the leader.
//!
//! With three or more voters, a single clock that is wrong, even by years, cannot move the median
//! outside the range of the other clocks.

use jraft_spi::env::MonoTime;

/// What the leader needs to know about the other voters' wall clocks to compute the median.
///
/// Each wall clock is represented by its offset from the leader's monotonic clock, in milliseconds.
/// These offsets remain valid when the leader's own wall clock is adjusted. Only the two middle
/// offsets, `low` and `high`, are kept. The median of all voters is the leader's own offset,
/// clamped to `low..=high`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct GroupClock {
    low: i64,
    high: i64,
}

impl GroupClock {
    /// Creates the clock from the other voters' offsets. If the number of clocks, including the
    /// leader's, is even, the lower of the two middle clocks counts as the median.
    pub(crate) fn new(mut offsets: Vec<i64>) -> Self {
        offsets.sort_unstable();
        let middle = offsets.len() / 2;
        Self {
            low: middle.checked_sub(1).map_or(i64::MIN, |index| offsets[index]),
            high: offsets.get(middle).copied().unwrap_or(i64::MAX),
        }
    }

    /// Returns the group time in milliseconds since the Unix epoch, given the local clock readings.
    pub(crate) fn time_ms(self, now: MonoTime, wall_ms: u64) -> u64 {
        let offset = wall_clock_offset(wall_ms, now).clamp(self.low, self.high);
        offset.saturating_add(millis(now)).max(0).cast_unsigned()
    }
}

/// Returns the offset of a wall clock from the monotonic clock, in milliseconds.
pub(crate) fn wall_clock_offset(wall_ms: u64, now: MonoTime) -> i64 {
    i64::try_from(wall_ms).unwrap_or(i64::MAX).saturating_sub(millis(now))
}

const fn millis(now: MonoTime) -> i64 {
    (now.as_nanos() / 1_000_000).cast_signed()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn returns_median_of_all_clocks() {
        let now = MonoTime::from_nanos(5_000_000_000);
        let clocks = [7_000, 9_000, 1, 8_000, u64::MAX, 8_500, 0];
        for count in 1..=clocks.len() {
            for leader in 0..count {
                let mut wall_clocks = clocks[..count].to_vec();
                let wall_ms = wall_clocks.remove(leader);
                let clock = GroupClock::new(
                    wall_clocks.iter().map(|wall_ms| wall_clock_offset(*wall_ms, now)).collect(),
                );
                wall_clocks.push(wall_ms);
                wall_clocks.sort_unstable();
                let median = wall_clocks[(count - 1) / 2].min(i64::MAX as u64);
                assert_eq!(
                    clock.time_ms(now, wall_ms),
                    median,
                    "leader clock {wall_ms}, all clocks {wall_clocks:?}"
                );
            }
        }
    }
}
